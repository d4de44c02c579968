//! Describes the nodes and the command line that a job meets.

use std::fmt;

use fastrand::Rng;

pub(super) const HOSTS: [&str; 2] = ["east", "west"];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Condition {
    Healthy,
    /// The node has missed a release, and keeps that key for a whole TTL.
    Stale,
    Down,
    Hung,
}

#[derive(Clone, Copy)]
pub(super) struct Node {
    pub(super) condition: Condition,
    /// From each of the `HOSTS`.
    pub(super) round_trips_ms: [u64; 2],
}

impl Node {
    fn near(condition: Condition) -> Node {
        Node {
            condition,
            round_trips_ms: [0, 0],
        }
    }

    fn distant(round_trips_ms: [u64; 2]) -> Node {
        Node {
            condition: Condition::Healthy,
            round_trips_ms,
        }
    }
}

pub(super) struct Situation {
    pub(super) nodes: Vec<Node>,
    /// How many of the `HOSTS` start the job at the same moment.
    pub(super) hosts: usize,
    pub(super) ttl: &'static str,
    pub(super) wait_option: &'static str,
}

impl Situation {
    /// Far enough that the node is still connecting at the first attempt, also on a busy machine.
    const FAR_MS: u64 = 80;

    pub(super) fn two_sites() -> Situation {
        Situation {
            nodes: vec![
                Node::distant([Self::FAR_MS, 0]),
                Node::distant([0, Self::FAR_MS]),
                Node::near(Condition::Healthy),
            ],
            hosts: 2,
            ttl: "1h",
            wait_option: "--wait=2s",
        }
    }

    pub(super) fn stale_key_and_distant_node() -> Situation {
        Situation {
            nodes: vec![
                Node::near(Condition::Stale),
                Node::distant([Self::FAR_MS; 2]),
                Node::near(Condition::Healthy),
            ],
            hosts: 1,
            ttl: "1h",
            wait_option: "--wait=30s",
        }
    }

    pub(super) fn stale_key_and_node_down() -> Situation {
        Situation {
            nodes: Vec::from([Condition::Stale, Condition::Down, Condition::Healthy].map(Node::near)),
            hosts: 1,
            ttl: "1h",
            wait_option: "--no-wait",
        }
    }

    pub(super) fn draw(random: &mut Rng) -> Situation {
        let mut nodes = Vec::new();
        for _ in 0..random.choice([3, 3, 5]).unwrap() {
            let round_trips_ms = HOSTS.map(|_| random.choice([0, 0, 20, Self::FAR_MS]).unwrap());
            nodes.push(Node::distant(round_trips_ms));
        }
        if random.bool() {
            nodes[0].condition = Condition::Stale;
        }
        if random.bool() {
            nodes[1].condition = random.choice([Condition::Down, Condition::Hung]).unwrap();
        }
        random.shuffle(&mut nodes);
        Situation {
            nodes,
            hosts: random.usize(1..=HOSTS.len()),
            ttl: random.choice(["30s", "5m", "1h"]).unwrap(),
            wait_option: random.choice(["--no-wait", "--wait=2s"]).unwrap(),
        }
    }
}

impl fmt::Display for Situation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} x `run {} --ttl={}`",
            self.hosts, self.wait_option, self.ttl
        )?;
        for node in &self.nodes {
            write!(
                f,
                ", {:?} {:?} ms",
                node.condition,
                &node.round_trips_ms[..self.hosts]
            )?;
        }
        Ok(())
    }
}
