//! Worlds: sets of nodes to test on.

use std::collections::BTreeSet;
use std::env;
use std::iter::repeat_with;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::mock::Mock;
use quorlock::node::NodeState;
use quorlock::simulation::lock_script::cell_of;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{FencingToken, Lease, LockRequest, MAX_TTL, NodeConfig, NodeStatus, Redlock, RedlockBuilder};
use redis::FromRedisValue;

use crate::behaviour::in_memory::ask;
use common::cluster::{partition_of, slots_of};
use common::{PATIENCE, eventually, unique};

/// So many cells of the table of counters are left to tests that read or delete a counter.
const RESERVED_CELLS: u64 = 3_072;
const CELLS_PER_PROCESS: u64 = 24;

/// How to start a world.
#[derive(Clone, Copy)]
pub(super) struct Spec {
    nodes: usize,
    /// If there are any, the node is a Sentinel group.
    sentinels: usize,
    /// If there are any, the nodes are the masters of a cluster.
    shards: usize,
    partitions: usize,
    missing: usize,
    /// Missing nodes accept connections and stay silent.
    silent: bool,
    /// Locks are taken by plain `SET`.
    plain: bool,
    /// Tests run on several threads.
    pub(super) threads: bool,
    /// The node has a replica, which must acknowledge each vote.
    replicated: bool,
    /// The nodes are a mock's.
    in_memory: bool,
    /// Clients send their locks through fred.
    through_fred: bool,
}

const ALL_UP: Spec = Spec {
    nodes: 3,
    sentinels: 0,
    shards: 0,
    partitions: 1,
    missing: 0,
    silent: false,
    plain: false,
    threads: false,
    replicated: false,
    in_memory: false,
    through_fred: false,
};

/// Returns the world of this name.
#[rustfmt::skip]
pub(super) fn spec(name: &str) -> Spec {
    match name {
        "n1" => Spec { nodes: 1, ..ALL_UP },
        "n1_sentinel" => Spec { nodes: 1, sentinels: 3, ..ALL_UP },
        "n1_replicated" => Spec { nodes: 1, replicated: true, ..ALL_UP },
        "n3" => ALL_UP,
        "n3_cluster" => Spec { shards: 3, ..ALL_UP },
        "n3_partitions" => Spec { shards: 3, partitions: 2, ..ALL_UP },
        "n4" => Spec { nodes: 4, ..ALL_UP },
        "n5" => Spec { nodes: 5, ..ALL_UP },
        "n5_two_dead" => Spec { nodes: 5, missing: 2, ..ALL_UP },
        "n5_two_silent" => Spec { nodes: 5, missing: 2, silent: true, ..ALL_UP },
        "n3_plain_set" => Spec { plain: true, ..ALL_UP },
        "n3_threads" => Spec { threads: true, ..ALL_UP },
        "n3_fred" => Spec { through_fred: true, ..ALL_UP },
        "n3_mock" => Spec { in_memory: true, ..ALL_UP },
        other => panic!("no world {other}"),
    }
}

/// A set of nodes. A minority may be missing, always the last ones.
pub(crate) struct World {
    /// Of the servers. Those of a group are not the clients'.
    urls: Vec<String>,
    missing: usize,
    plain: bool,
    has_silent_nodes: bool,
    is_cluster: bool,
    is_replicated: bool,
    pub(crate) is_through_fred: bool,
    partitions: usize,
    bed: Option<Testbed>,
    mock: Option<Mock>,
    resources: Mutex<Vec<String>>,
    reserved_cells: Mutex<BTreeSet<u64>>,
}

impl World {
    pub(super) async fn start(spec: Spec) -> World {
        World::start_all_nodes(spec).await.without_missing_nodes().await
    }

    /// Starts a world for hundreds of clients.
    pub(super) async fn start_shared(spec: Spec) -> World {
        let world = World::start_all_nodes(spec).await;
        if !spec.in_memory {
            world.store_window().await;
        }
        world.without_missing_nodes().await
    }

    /// Without a stored guard window, each client would leave a registration of its own for a year. Each heartbeat would rewrite them
    /// all, and a few hundred would overload the servers.
    async fn store_window(&self) {
        let operator = self.connect(self.builder().observe()).await;
        // The first change stores 30 s before the new window. Beside a second change, that could reach a test that has already begun.
        // So the test processes take turns, by a lock on their program's file.
        let program = std::fs::File::open(env::current_exe().unwrap()).unwrap();
        let take_turn = move || program.lock().map(|()| program);
        let _turn = tokio::task::spawn_blocking(take_turn).await.unwrap().unwrap();
        eventually("the window is stored", async || {
            operator.guard_window() == Some(MAX_TTL) || operator.set_guard_window(MAX_TTL).await.is_ok()
        })
        .await;
    }

    async fn without_missing_nodes(self) -> World {
        for number in self.live().len()..self.nodes() {
            let node = &self.servers()[number];
            if self.has_silent_nodes {
                node.stop().unwrap();
            } else {
                node.kill().await.unwrap();
            }
        }
        self
    }

    async fn start_all_nodes(spec: Spec) -> World {
        if spec.in_memory {
            let mock = Mock::new();
            let world = World::without_testbed(super::in_memory::urls(&mock), 0);
            return World {
                mock: Some(mock),
                ..world
            };
        }
        if spec.replicated {
            let bed = common::master_with_replica(Testbed::builder().arg("appendfsync", "no")).await;
            let world = World::without_testbed(vec![bed.nodes()[0].url()], 0);
            return World {
                is_replicated: true,
                bed: Some(bed),
                ..world
            };
        }
        let builder = match spec.shards {
            0 => Testbed::builder().sentinels(spec.sentinels),
            // No master counts as down, however slow the machine is.
            shards => Testbed::builder()
                .cluster(shards)
                .arg("cluster-node-timeout", "600000"),
        };
        let bed = builder
            .nodes(spec.nodes)
            // The machine does not lose power, and many servers share its disk.
            .arg("appendfsync", "no")
            .start()
            .await
            .unwrap();
        if spec.shards == 0 && spec.sentinels == 0 {
            for node in bed.nodes() {
                common::route::skip_first_second(node, "quorlock:").await;
            }
        }
        let urls = bed.nodes().iter().map(TestNode::url).collect();
        World {
            plain: spec.plain,
            has_silent_nodes: spec.silent,
            is_cluster: spec.shards > 0,
            is_through_fred: spec.through_fred,
            partitions: spec.partitions,
            bed: Some(bed),
            ..World::without_testbed(urls, spec.missing)
        }
    }

    /// Uses disposable external servers, which other tests use at the same time.
    pub(super) async fn external() -> World {
        let nodes = env::var("QUORLOCK_NODES").expect("QUORLOCK_NODES names the nodes");
        let urls: Vec<String> = nodes.split(',').map(|url| url.trim().to_owned()).collect();
        let missing = env::var("QUORLOCK_DEAD").map_or(0, |dead| dead.trim().parse().unwrap());
        assert!(
            missing < urls.len() - urls.len() / 2,
            "QUORLOCK_DEAD leaves no quorum: no test can pass. Lower it"
        );
        let world = World::without_testbed(urls, missing);
        if world.all_live() {
            world.store_window().await;
        }
        world
    }

    fn without_testbed(urls: Vec<String>, missing: usize) -> World {
        World {
            urls,
            missing,
            plain: false,
            has_silent_nodes: missing > 0,
            is_cluster: false,
            is_replicated: false,
            is_through_fred: false,
            partitions: 1,
            bed: None,
            mock: None,
            resources: Mutex::default(),
            reserved_cells: Mutex::default(),
        }
    }

    /// Stops own servers; deletes the tests' keys on external ones.
    pub(super) async fn end(self) {
        let resources = self
            .resources
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner);
        match self.bed {
            Some(bed) => bed.shutdown().await,
            None => {
                for resource in resources {
                    let key = format!("quorlock:{resource}");
                    let keys = ["", "#fence", "#done", "#term"].map(|suffix| format!("{key}{suffix}"));
                    let [key, counter, mark, term] = keys.each_ref().map(String::as_bytes);
                    for url in &self.urls[..self.urls.len() - self.missing] {
                        let _: i64 = ask(url, &[b"DEL", key, counter, mark, term]).await.unwrap();
                    }
                }
            }
        }
    }

    pub(crate) fn nodes(&self) -> usize {
        self.urls.len()
    }

    pub(crate) fn quorum(&self) -> usize {
        self.nodes() / 2 + 1
    }

    /// Returns the nodes that answer.
    pub(crate) fn live(&self) -> &[String] {
        &self.urls[..self.nodes() - self.missing]
    }

    pub(crate) fn all_live(&self) -> bool {
        self.missing == 0
    }

    /// Panics for external nodes.
    pub(crate) fn servers(&self) -> &[TestNode] {
        self.bed.as_ref().unwrap().nodes()
    }

    pub(crate) fn partitions(&self) -> usize {
        self.partitions
    }

    /// Returns the names by which clients know the nodes of a resource.
    pub(crate) fn names(&self, resource: &str) -> Vec<String> {
        if self.mock.is_some() {
            return (0..self.nodes()).map(|number| format!("mock:{number}")).collect();
        }
        let urls = self.client_urls().into_iter();
        let nodes = urls.flat_map(|url| NodeConfig::from_url(&url).unwrap().nodes());
        let own = nodes
            .skip(partition_of(resource, self.partitions) * self.nodes())
            .take(self.nodes());
        own.map(|node| node.name().to_string()).collect()
    }

    /// Returns the key that a name has on the server at this URL.
    pub(crate) fn key(&self, url: &str, name: &str) -> String {
        format!("quorlock:{}{name}", self.tag(url, name))
    }

    /// Returns what stands behind the prefix in the keys of a name on the server at this URL. The name may have a suffix.
    pub(crate) fn tag(&self, url: &str, name: &str) -> String {
        let number = self.urls.iter().position(|known| known == url).unwrap();
        let partition = partition_of(name.split('#').next().unwrap(), self.partitions);
        match self.is_cluster {
            true => slots_of(partition, self.partitions)[number].1.to_owned(),
            false => String::new(),
        }
    }

    fn client_urls(&self) -> Vec<String> {
        if self.is_replicated {
            return self.urls.clone();
        }
        let urls = self.bed.as_ref().map_or_else(|| self.urls.clone(), Testbed::urls);
        match self.partitions {
            1 => urls,
            partitions => vec![format!("{}&partitions={partitions}", urls[0])],
        }
    }

    pub(crate) fn builder(&self) -> RedlockBuilder {
        let builder = if let Some(mock) = &self.mock {
            mock.builder()
        } else if self.is_replicated {
            let master = NodeConfig::from_url(&self.urls[0]).unwrap();
            Redlock::builder().node(master.acknowledged_by(1, PATIENCE))
        } else {
            Redlock::builder().urls(self.client_urls())
        };
        // A silent node would be waited for as long.
        let builder = match self.has_silent_nodes {
            true => builder,
            false => builder.connect_timeout(PATIENCE),
        };
        builder
            .through_fred(self.is_through_fred)
            .fencing(!self.plain)
            // No lease TTL may be longer than the guard window.
            .guard_window(MAX_TTL)
            .restart_guard(false)
    }

    /// Connects a new client, and waits until all live nodes are up.
    pub(crate) async fn redlock(&self) -> Redlock {
        self.connect(self.builder()).await
    }

    /// Does the same with other settings.
    pub(crate) async fn connect(&self, builder: RedlockBuilder) -> Redlock {
        let redlock = builder.connect().await.unwrap();
        self.all_up(&redlock).await;
        redlock
    }

    /// Waits until the client is connected to all live nodes. Connecting returns once a quorum is up.
    pub(crate) async fn all_up(&self, redlock: &Redlock) {
        eventually("the nodes are up", || async {
            let up = |node: &NodeStatus| matches!(node.state, NodeState::Up { .. });
            redlock
                .partitions()
                .iter()
                .all(|nodes| nodes[..self.live().len()].iter().all(up))
        })
        .await;
    }

    /// Requests a new resource with a new client.
    pub(crate) async fn lock(&self, what: &str) -> LockRequest {
        self.redlock().await.lock(self.resource(what))
    }

    /// Takes a lock on all nodes that answer, with a client of its own. The lease is not renewed.
    pub(crate) async fn hold(&self, resource: &str, ttl: Duration) -> Lease {
        let lock = self.redlock().await.lock(resource).ttl(ttl);
        let lease = lock.watchdog(false).acquire().await.unwrap();
        self.spread(resource).await;
        lease
    }

    pub(crate) fn resource(&self, what: &str) -> String {
        self.resource_in(what, |cell| cell >= RESERVED_CELLS)
    }

    /// Returns a name whose cell is empty, and shared with no running test. Any other name's counter moves with other tests' grants.
    pub(crate) async fn resource_with_own_counter(&self, what: &str) -> String {
        // Under nextest, the tests on external nodes are processes of their own.
        let slot = env::var("NEXTEST_TEST_GLOBAL_SLOT").map(|slot| slot.parse::<u64>().unwrap());
        let cells = slot.map_or(0..RESERVED_CELLS, |slot| {
            slot * CELLS_PER_PROCESS..(slot + 1) * CELLS_PER_PROCESS
        });
        let name = {
            let mut taken = self.reserved_cells.lock().unwrap();
            assert!(
                cells.start + (taken.len() as u64) < cells.end && cells.end <= RESERVED_CELLS,
                "too few reserved cells"
            );
            self.resource_in(what, |cell| cells.contains(&cell) && taken.insert(cell))
        };
        self.lose(&name, u32::MAX).await;
        name
    }

    fn resource_in(&self, what: &str, mut takes_cell: impl FnMut(u64) -> bool) -> String {
        let name = repeat_with(|| unique(what))
            .find(|name| takes_cell(cell_of(&format!("quorlock:{name}")).1 / 64))
            .unwrap();
        self.resources
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(name.clone());
        name
    }

    /// Returns a TTL that outlasts the test, unless nodes are missing: their clean-up lasts until then.
    pub(crate) fn ttl(&self) -> Duration {
        if self.all_live() {
            Duration::from_secs(3_600)
        } else {
            Duration::from_secs(40)
        }
    }

    /// Checks that the later grant has the larger token. In a world without fencing, checks that neither has a token.
    #[track_caller]
    pub(crate) fn assert_token_rises(&self, earlier: Option<FencingToken>, later: Option<FencingToken>) {
        if self.plain {
            assert_eq!((earlier, later), (None, None));
        } else {
            assert!(
                earlier.is_some() && earlier < later,
                "{earlier:?}, then {later:?}"
            );
        }
    }

    /// Returns a request timeout that suffices on a busy machine.
    pub(crate) fn generous_timeout(&self) -> Duration {
        PATIENCE.min(self.ttl() * 3 / 4)
    }

    /// Sends a command about the key of `resource` to every live node. `rest` follows the key.
    pub(crate) async fn tell<T: FromRedisValue>(&self, name: &str, resource: &str, rest: &[&str]) -> Vec<T> {
        let asked = self.live().iter().map(async |url| {
            let key = self.key(url, resource);
            let words = [name, &key].into_iter().chain(rest.iter().copied());
            ask(url, &Vec::from_iter(words.map(str::as_bytes))).await
        });
        join_all(asked)
            .await
            .into_iter()
            .collect::<redis::RedisResult<_>>()
            .unwrap()
    }

    /// Runs one operation of `BITFIELD` on the resource's cell, and returns the cell's value before.
    async fn on_cell(&self, url: &str, resource: &str, operation: &str, rest: &[&str]) -> u64 {
        let table = format!("quorlock:{}#counters:1#views", self.tag(url, resource));
        let offset = cell_of(&format!("quorlock:{resource}")).1.to_string();
        let words = [&["BITFIELD", &table, operation, "u53", &offset], rest].concat();
        let (cell,): (u64,) = ask(url, &Vec::from_iter(words.into_iter().map(str::as_bytes)))
            .await
            .unwrap();
        cell
    }

    /// Returns the larger of the resource's cell and its counter key on each live node.
    pub(crate) async fn counters(&self, resource: &str) -> Vec<Option<u64>> {
        let mut counters: Vec<Option<u64>> = self.tell("GET", &format!("{resource}#fence"), &[]).await;
        for (url, counter) in self.live().iter().zip(&mut counters) {
            let cell = self.on_cell(url, resource, "GET", &[]).await;
            *counter = (*counter).max((cell > 0).then_some(cell));
        }
        counters
    }

    /// Deletes the counter on live nodes whose bit is set in `losers`.
    pub(crate) async fn lose(&self, resource: &str, losers: u32) {
        for (number, url) in self.live().iter().enumerate() {
            let key = self.key(url, &format!("{resource}#fence"));
            if losers >> number & 1 == 1 {
                let _: i64 = ask(url, &[b"DEL", key.as_bytes()]).await.unwrap();
                self.on_cell(url, resource, "SET", &["0"]).await;
            }
        }
    }

    pub(crate) async fn values(&self, resource: &str) -> Vec<Option<String>> {
        self.tell("GET", resource, &[]).await
    }

    /// Returns the key's remaining milliseconds on each live node; -1 without expiry, -2 without key.
    pub(crate) async fn pttls(&self, resource: &str) -> Vec<i64> {
        self.tell("PTTL", resource, &[]).await
    }

    pub(crate) async fn delete(&self, resource: &str) {
        self.tell::<i64>("DEL", resource, &[]).await;
    }

    pub(crate) async fn copies(&self, resource: &str) -> usize {
        self.values(resource).await.iter().flatten().count()
    }

    /// Waits until every live node has the key. Acquire returns once a quorum has it.
    pub(crate) async fn spread(&self, resource: &str) {
        eventually("the key is on every node that answers", || async {
            self.copies(resource).await == self.live().len()
        })
        .await;
    }

    pub(crate) async fn gone(&self, resource: &str) {
        eventually("the key is on no node", || async {
            self.copies(resource).await == 0
        })
        .await;
    }
}

/// TTL of leases whose renewals a test waits for. They survive a stall of two thirds of it.
pub(crate) const RENEWED: Duration = Duration::from_secs(5);

/// TTL of leases whose end a test waits for.
pub(crate) const SHORT: Duration = Duration::from_secs(2);

/// For such leases. Attempts may fail on a busy machine, so they are repeated.
pub(crate) fn short(request: LockRequest) -> LockRequest {
    request.ttl(SHORT).node_budget(SHORT * 3 / 4).forever()
}
