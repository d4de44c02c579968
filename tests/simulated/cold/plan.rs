//! The settings of a run, drawn from its seed: the kinds of faults, the number of nodes, the guard window and the clocks.

use fastrand::Rng;

use super::clock::Clock;
use super::faults::Fault::{self, *};
use super::server::{HIDDEN_POLICY, Server};

/// The kinds of server faults in a run. Most themes have only one kind, so that the protection against one fault cannot hide a
/// missing protection against another.
pub(super) struct Theme {
    pub(super) name: &'static str,
    pub(super) faults: &'static [Fault],
}

const fn theme(name: &'static str, faults: &'static [Fault]) -> Theme {
    Theme { name, faults }
}

pub(super) const THEMES: [Theme; 8] = [
    theme("images", &[Image, Image, Restart]),
    theme("snapshots", &[Snapshot]),
    theme("proxies", &[HiddenFailOver]),
    theme("evictions", &[Evict]),
    theme("moves", &[MoveToChecked, MoveToChecked, MoveToNew]),
    // Only durable restarts: a member that loses data during a membership change may forget a promise, or the only record of the
    // change among the old nodes. The design does not cover that (N, "Limits").
    theme("changes", &[Restart]),
    theme(
        "seen losses",
        &[Restart, Empty, Image, Promote, Evict, MoveToNew, MoveToChecked],
    ),
    theme(
        "any losses",
        &[
            Restart,
            Empty,
            Image,
            Promote,
            Evict,
            MoveToNew,
            Snapshot,
            HiddenFailOver,
        ],
    ),
];

/// How far a correct clock may be from the true time, in milliseconds.
pub(super) const SKEW: i64 = 10;
/// The largest rate of drift, in parts per million: the 1 % that docs/guarantees.md allows between a client and a server.
const MAX_PPM: i64 = 10_000;
/// How far a drifting clock gets from the true time before its drift reverses, in milliseconds. That takes longer than any TTL.
const MAX_DRIFT: i64 = 400;

/// What the wall clocks of clients show when a run begins, in milliseconds since 1970: a day in 2027.
pub(super) const CLIENT_EPOCH: u64 = 1_800_000_000_000;

pub(super) struct Plan {
    pub(super) theme: &'static Theme,
    /// The number of nodes in the initial node list.
    pub(super) nodes: usize,
    /// The guard window of all clients, in milliseconds.
    pub(super) window: u64,
    /// How far the clock of node 0 is off, in milliseconds. No clock is set during a run.
    pub(super) wrong_clock: i64,
    /// Whether each server's clock runs at its own rate.
    pub(super) has_drift: bool,
    /// Whether every third client sets `counter_retention`, and so counts in counter keys. All others count in the table (F7).
    pub(super) has_counter_keys: bool,
    /// The number of partitions, if the nodes are the shards of a cluster.
    pub(super) partitions: Option<usize>,
}

impl Plan {
    pub(super) fn new(seed: u64, rng: &mut Rng) -> Plan {
        let theme = &THEMES[seed as usize % THEMES.len()];
        let nodes = [1, 3, 3, 3, 3, 3, 4, 5][rng.usize(..8)];
        let mut plan = Plan {
            theme,
            nodes,
            window: [3_000, 6_000, 12_000, 30_000][rng.usize(..4)],
            wrong_clock: 0,
            has_drift: rng.bool(),
            has_counter_keys: seed as usize / THEMES.len() % 3 == 1,
            partitions: None,
        };
        // The correct clocks must be a majority in every node list of the run.
        if nodes >= 3 && !plan.has_changes() && rng.u8(..4) == 0 {
            plan.wrong_clock = [-7_200_000, -3_000, 3_000, 7_200_000][rng.usize(..4)];
        }
        plan
    }

    /// Returns a plan for a scenario that injects its own faults.
    pub(super) fn without_faults(nodes: usize, window: u64) -> Plan {
        Plan {
            theme: &Theme {
                name: "none",
                faults: &[],
            },
            nodes,
            window,
            wrong_clock: 0,
            has_drift: false,
            has_counter_keys: false,
            partitions: None,
        }
    }

    /// Returns the clock of a node.
    pub(super) fn clock(&self, node: usize, rng: &mut Rng) -> Clock {
        let error = if node == 0 { self.wrong_clock } else { 0 };
        let (offset, max_drift) = if self.has_drift && self.has_unseen_loss() {
            // The order of tokens rests on the clocks alone, so offset and drift together stay within `SKEW`.
            (rng.i64(-SKEW / 2..=SKEW / 2), SKEW / 2)
        } else {
            (rng.i64(-SKEW..=SKEW), MAX_DRIFT)
        };
        let ppm = if self.has_drift {
            [-MAX_PPM, MAX_PPM, rng.i64(-MAX_PPM..=MAX_PPM)][rng.usize(..3)]
        } else {
            0
        };
        Clock {
            base: (self.epoch() + offset + error) * 1_000,
            ppm,
            max_drift: Some(max_drift * 1_000),
        }
    }

    /// Returns the true time after which the slowest clock has advanced by `millis`.
    pub(super) fn on_slowest_clock(&self, millis: u64) -> u64 {
        let ppm = if self.has_drift { MAX_PPM as u64 } else { 0 };
        (millis * 1_000_000).div_ceil(1_000_000 - ppm)
    }

    pub(super) fn has_changes(&self) -> bool {
        self.theme.name == "changes"
    }

    pub(super) fn has(&self, fault: Fault) -> bool {
        self.theme.faults.contains(&fault)
    }

    /// Returns whether a server may lose data in a way that no client can detect. Then only the order of tokens is guaranteed, and
    /// mutual exclusion is not.
    pub(super) fn has_unseen_loss(&self) -> bool {
        self.has(Snapshot) || self.has(HiddenFailOver)
    }

    /// Returns a new server. Its eviction policy never changes, because clients detect such a change late (M, "Limits").
    pub(super) fn server(&self, rng: &mut Rng) -> Server {
        let is_mixed = self.has(Empty);
        let evicts = self.has(Evict) && (!is_mixed || rng.bool());
        let policy = if evicts {
            ["volatile-lru", HIDDEN_POLICY, "allkeys-lru"][rng.usize(..3)]
        } else {
            "noeviction"
        };
        Server::new(rng.u64(1..), !is_mixed || rng.bool(), policy)
    }

    /// Returns the heartbeat period that the library derives from the guard window, in milliseconds.
    pub(super) fn heartbeat_period(&self) -> u64 {
        (self.window / 6).clamp(500, 5_000)
    }

    /// Returns the time at which the run begins, in milliseconds since 1970.
    ///
    /// The clients' wall clocks are years off, which must do no harm. But a client uses its clock to choose between the clocks
    /// of two nodes (F5). So the run is in 2020 or in 2100, whichever puts [`CLIENT_EPOCH`] on the side of the correct node.
    fn epoch(&self) -> i64 {
        if self.wrong_clock > 0 {
            4_100_000_000_000
        } else {
            1_600_000_000_000
        }
    }
}
