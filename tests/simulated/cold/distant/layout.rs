//! The network of a run: its sites, the latencies between them, and the timeouts. Times are in milliseconds.

use fastrand::Rng;

use crate::cold::cluster;
use crate::cold::latency::Latency;

/// The longest latency in one direction, jitter included.
const MAX_LATENCY: u64 = 150;

#[derive(Debug)]
pub(super) struct Layout {
    /// The TTL and the guard window of all clients.
    pub(super) ttl: u64,
    /// For each site, the latency to each node.
    pub(super) sites: Vec<Vec<Latency>>,
    /// The longest round trip between any site and any node, while no node is slow.
    pub(super) round_trip: u64,
    /// The minority that may be down. The other nodes never fail, so a lease that all nodes have granted always has a quorum.
    pub(super) minority: Vec<usize>,
    /// Whether the minority is down for the whole run.
    pub(super) is_minority_gone: bool,
    /// The number of partitions, if the nodes are the shards of a cluster.
    pub(super) partitions: Option<usize>,
}

impl Layout {
    /// Returns a network in which each node has a site of its own or shares one, and one more site has no node.
    pub(super) fn draw(rng: &mut Rng) -> Layout {
        let nodes = [3, 3, 3, 3, 4, 5, 5][rng.usize(..7)];
        Layout::with_nodes(nodes, rng)
    }

    fn with_nodes(nodes: usize, rng: &mut Rng) -> Layout {
        let reach = [5, 40, MAX_LATENCY, MAX_LATENCY][rng.usize(..4)];
        let homes = if rng.u8(..3) == 0 { nodes - 1 } else { nodes };
        let sites = (0..=homes).map(|site| {
            let to_homes = Vec::from_iter((0..homes).map(|home| match home == site {
                true => Latency::Local,
                false => draw_latency(rng, reach),
            }));
            Vec::from_iter((0..nodes).map(|node| to_homes[node % homes]))
        });
        let sites = Vec::from_iter(sites);
        let mut minority = Vec::from_iter(0..nodes);
        rng.shuffle(&mut minority);
        minority.truncate(rng.usize(1..=(nodes - 1) / 2));
        Layout {
            ttl: [12_000, 30_000, 30_000, 60_000][rng.usize(..4)],
            round_trip: longest_round_trip(&sites),
            sites,
            minority,
            is_minority_gone: rng.u8(..3) == 0,
            partitions: None,
        }
    }

    /// Returns a network of a cluster's shards. A partition has only three nodes, so the minority is one shard.
    pub(super) fn with_partitions(rng: &mut Rng) -> Layout {
        let layout = Layout::with_nodes(cluster::SHARDS, rng);
        Layout {
            ttl: layout.ttl.max(80 * layout.round_trip),
            minority: vec![layout.minority[0]],
            is_minority_gone: false,
            partitions: Some(rng.usize(2..=4)),
            ..layout
        }
    }

    /// Returns a network with a TTL from a second to an hour, whose request timeout covers eight round trips.
    pub(super) fn with_any_ttl(rng: &mut Rng) -> Layout {
        let layout = Layout::draw(rng);
        let ttl = [1_000, 3_000, 10_000, 30_000, 300_000, 600_000, 3_600_000][rng.usize(..7)];
        Layout {
            ttl: ttl.max(80 * layout.round_trip),
            is_minority_gone: false,
            ..layout
        }
    }

    /// Returns one site that is next to the first two nodes, and far from the third. The first node may fail.
    pub(super) fn with_far_minority(rng: &mut Rng) -> Layout {
        let far = Latency::Jitter(rng.u64(MAX_LATENCY * 4 / 5..=MAX_LATENCY), MAX_LATENCY);
        let sites = vec![vec![Latency::Local, Latency::Constant(rng.u64(1..=2)), far]];
        Layout {
            // With a short timeout, a short load shows whether a backlog grows.
            ttl: 12_000,
            round_trip: longest_round_trip(&sites),
            sites,
            minority: vec![0],
            is_minority_gone: false,
            partitions: None,
        }
    }

    pub(super) fn nodes(&self) -> usize {
        self.sites[0].len()
    }

    /// Returns the nodes that vote on a lock.
    pub(super) fn voters(&self, name: &str) -> Vec<usize> {
        match self.partitions {
            Some(partitions) => cluster::shards_of(name, partitions),
            None => Vec::from_iter(0..self.nodes()),
        }
    }

    /// Returns the resources of a contender's multi-lock, of which all contenders need `name` and one more.
    pub(super) fn resources(&self, name: &str, contender: usize) -> Vec<String> {
        let mut resources = vec![name.to_owned(), format!("{name} too")];
        if self.partitions.is_some() {
            // This name sorts first, so the contenders' keys meet the partitions in different orders.
            resources.push(format!("contender {contender} of {name}"));
        }
        resources
    }

    /// Returns the request timeout that the library derives from the TTL (A3).
    pub(super) fn timeout(&self) -> u64 {
        self.ttl / 10
    }
}

/// Returns a latency of up to `reach`. Short distances are about as likely as long ones.
fn draw_latency(rng: &mut Rng, reach: u64) -> Latency {
    let scale = (reach >> rng.u32(..4)).max(2);
    let longest = rng.u64(scale / 2..=scale);
    match rng.u8(..3) {
        0 => Latency::Constant(longest),
        1 => Latency::Jitter(rng.u64(longest / 2..=longest), longest),
        _ => Latency::Tail(longest / 2, rng.u64(5..=20), longest.div_ceil(2)),
    }
}

fn longest_round_trip(sites: &[Vec<Latency>]) -> u64 {
    let longest = sites.iter().flatten().map(|latency| match *latency {
        Latency::Local => 1,
        Latency::Constant(longest) | Latency::Jitter(_, longest) => longest,
        Latency::Tail(usual, _, extra) => usual + extra.max(1),
    });
    2 * longest.max().unwrap()
}
