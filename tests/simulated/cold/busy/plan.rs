//! The settings and faults of a run, drawn from its seed.

use std::time::Duration;

use fastrand::Rng;

use crate::cold::clock::Clock;
use crate::cold::latency::Latency;

/// The servers' time at the beginning of every run, in microseconds since 1970.
const EPOCH: i64 = 1_795_000_000_000_000;
pub(crate) const LONGEST_TTL: u64 = 2_000;
/// Runs with this seed or a larger one also change the node set.
pub(crate) const CHANGES_FROM: u64 = 1_000_000_000;
/// Runs use shared locks and semaphores if their seed, modulo `CHANGES_FROM`, is at least this.
pub(crate) const SHARES_FROM: u64 = CHANGES_FROM / 2;
/// The most resources of a run without long lists.
pub(crate) const MAX_RESOURCES: usize = 5;
/// The resources of a run with long lists.
const RESOURCES_OF_LONG_LISTS: usize = 48;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Profile {
    Calm,
    Crashes,
    Network,
    Pauses,
    Clocks,
    Everything,
}

impl Profile {
    pub(crate) const ALL: [Profile; 6] = [
        Profile::Calm,
        Profile::Crashes,
        Profile::Network,
        Profile::Pauses,
        Profile::Clocks,
        Profile::Everything,
    ];

    fn has(self, other: Profile) -> bool {
        self == other || self == Profile::Everything
    }
}

/// The data with which a server restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Data {
    Kept,
    Lost,
    /// The data as it was so many milliseconds ago.
    Older(u64),
}

/// A fault. Times are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trouble {
    Crash {
        server: usize,
        data: Data,
        down: u64,
    },
    Stop {
        server: usize,
        time: u64,
    },
    Cut {
        client: usize,
        server: usize,
        there: bool,
        back: bool,
        time: u64,
    },
    /// Only the connection breaks.
    Break {
        client: usize,
        server: usize,
    },
    Flush {
        server: usize,
    },
    /// The server's clock is set by this many milliseconds.
    Step {
        server: usize,
        by: i64,
    },
    Pause {
        client: usize,
        time: u64,
        suspended: bool,
    },
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) profile: Profile,
    pub(crate) clients: usize,
    pub(crate) tasks: Vec<usize>,
    /// Whether a resource is used with fencing.
    pub(crate) fenced: Vec<bool>,
    /// Whether tasks lock sets of resources.
    pub(crate) has_sets: bool,
    /// Whether most sets have 9 to 40 resources. Readers then use those resources, too.
    pub(crate) has_long_lists: bool,
    /// Whether the even or the odd resources are semaphores. The others then have readers.
    pub(crate) semaphores: Option<usize>,
    /// How many clients also change the set of nodes, and whether they may pin it.
    pub(crate) proposers: usize,
    pub(crate) pins: bool,
    /// The number of servers in the first list.
    pub(crate) first_members: usize,
    pub(crate) ttl: (u64, u64),
    /// The time after which no fault occurs and no acquire begins, in milliseconds.
    pub(crate) until: u64,
    pub(crate) guard: Option<Duration>,
    pub(crate) retention: Duration,
    /// By client: whether it sets `counter_retention`, and so counts in counter keys. The others count in the table (F7).
    pub(crate) sets_retention: Vec<bool>,
    /// Whether all resources have the same cell in the table of counters.
    pub(crate) shares_cell: bool,
    /// Whether pub/sub messages are lost and reordered, and subscriptions may outlive the other connections.
    pub(crate) garbles_messages: bool,
    /// By client and server.
    pub(crate) latencies: Vec<Vec<Latency>>,
    pub(crate) clocks: Vec<Clock>,
    pub(crate) durable: Vec<bool>,
    pub(crate) troubles: Vec<(u64, Trouble)>,
    /// Clocks run at about the same rate, and are never set.
    pub(crate) clocks_behave: bool,
    /// No server loses data.
    pub(crate) keeps_data: bool,
    /// Whether tokens must rise: no fencing counter is lost, or a lost counter restarts above its old value.
    pub(crate) counters_keep_order: bool,
}

impl Plan {
    pub(crate) fn of(seed: u64) -> Plan {
        let rng = &mut Rng::with_seed(seed ^ 0x9e37_79b9_7f4a_7c15);
        let profile = Profile::ALL[rng.usize(..Profile::ALL.len())];
        let calm = profile == Profile::Calm;
        let changes = seed >= CHANGES_FROM;
        let servers = [3, 3, 3, 4, 5, 5][rng.usize(..6)] + usize::from(changes);
        // With few tasks, a run is cheap, and clients learn of a membership change late.
        let is_small = changes && seed % 5 != 2;
        let (most_clients, most_tasks) = if is_small { (3, 1) } else { (4, 3) };
        let clients = rng.usize(2..=most_clients);
        let clocks_behave = !profile.has(Profile::Clocks) || (profile == Profile::Everything && rng.bool());
        let forgets = profile.has(Profile::Crashes) && rng.u8(..3) > 0;
        // Lost counters start ahead of the old ones only if the servers' clocks agree.
        let agree = forgets || rng.bool() || changes && rng.bool();
        let shortest = [200, 200, 500, 1_000][rng.usize(..4)];
        let longest = rng.u64(shortest..=LONGEST_TTL);
        let short_retention = rng.u8(..4) == 0 && agree && clocks_behave;
        let clock = |rng: &mut Rng| Clock {
            max_drift: None,
            base: EPOCH
                + if agree {
                    rng.i64(-400_000..=400_000)
                } else {
                    rng.i64(-7_200_000_000..=7_200_000_000)
                },
            ppm: if clocks_behave {
                rng.i64(-4_000..=4_000)
            } else {
                rng.i64(-30_000..=30_000)
            },
        };
        let has_sets = seed % 9 == 5;
        let extras = &mut Rng::with_seed(!seed);
        // A counter key sends all acquires of its resource to the script, so half of the runs have no such client.
        let is_mixed = extras.bool();
        let mut plan = Plan {
            profile,
            clients,
            tasks: (0..clients).map(|_| rng.usize(1..=most_tasks)).collect(),
            fenced: (0..rng.usize(1..=3)).map(|_| rng.u8(..5) > 0).collect(),
            has_sets,
            has_long_lists: false,
            semaphores: (seed % CHANGES_FROM >= SHARES_FROM && !has_sets).then_some(seed as usize / 2 % 2),
            proposers: 0,
            pins: false,
            first_members: servers,
            ttl: (shortest, longest),
            until: rng.u64(3_000..=if forgets { 12_000 } else { 9_000 }),
            guard: (rng.u8(..8) > 0).then(|| Duration::from_millis(rng.u64(2_500..=4_000))),
            retention: if short_retention {
                Duration::from_millis(5_000.max(longest * 10))
            } else {
                Duration::from_secs(86_400)
            },
            sets_retention: (0..clients).map(|_| is_mixed && extras.bool()).collect(),
            shares_cell: extras.u8(..4) > 0,
            garbles_messages: profile.has(Profile::Network) && seed % 3 != 2,
            latencies: (0..clients)
                .map(|_| (0..servers).map(|_| Latency::choose(rng, calm)).collect())
                .collect(),
            clocks: (0..servers).map(|_| clock(rng)).collect(),
            durable: (0..servers).map(|_| !forgets || rng.u8(..4) == 0).collect(),
            troubles: Vec::new(),
            clocks_behave,
            keeps_data: !forgets,
            counters_keep_order: false,
        };
        plan.counters_keep_order = plan.keeps_data || (plan.guard.is_some() && clocks_behave);
        if changes {
            (plan.proposers, plan.pins) = (rng.usize(1..=2), rng.u8(..4) == 0);
            plan.first_members = [1, 3, 3, 3, servers - 1][rng.usize(..5)];
            // Long enough for a whole change.
            plan.until = 9_000;
        }
        plan.trouble(rng);
        if plan.has_sets {
            plan.fenced = vec![plan.fenced[0]; rng.usize(2..=MAX_RESOURCES)];
        }
        plan
    }

    /// Returns the faults of this seed, with lists that are long enough to take resources in runs (C8).
    pub(crate) fn with_long_lists(seed: u64) -> Plan {
        let plan = Plan::of(seed);
        Plan {
            fenced: vec![plan.fenced[0]; RESOURCES_OF_LONG_LISTS],
            has_sets: true,
            has_long_lists: true,
            semaphores: None,
            shares_cell: false,
            ..plan
        }
    }

    /// Returns the clients' guard window, in milliseconds. A membership change waits for it even without the restart guard.
    pub(crate) fn window(&self) -> u64 {
        let unguarded = if self.proposers > 0 { 2_500 } else { 30_000 };
        self.guard.map_or(unguarded, |window| window.as_millis() as u64)
    }

    /// Returns whether leases must not overlap (I1).
    pub(crate) fn excludes(&self) -> bool {
        self.clocks_behave && (self.keeps_data || self.guard.is_some())
    }

    fn trouble(&mut self, rng: &mut Rng) {
        if self.profile == Profile::Calm {
            return;
        }
        let mut kinds = Vec::new();
        let has = |profile| self.profile.has(profile);
        if has(Profile::Crashes) {
            kinds.extend([0, 0]);
            if !self.keeps_data {
                kinds.push(7);
            }
        }
        if has(Profile::Network) {
            kinds.extend([1, 2, 3, 4]);
        }
        if has(Profile::Pauses) {
            kinds.extend([5, 5]);
        }
        // In some runs, clocks run at different rates, and nothing else happens to them.
        if has(Profile::Clocks) && !self.clocks_behave && rng.u8(..4) > 0 {
            kinds.extend([6, 6]);
        }
        if kinds.is_empty() {
            return;
        }
        let count = rng.u64(1..=self.until / 500);
        for _ in 0..count {
            let at = rng.u64(100..self.until - 1_500);
            let most = (self.until - at).min(if rng.u8(..3) == 0 { 4_000 } else { 1_200 });
            let time = rng.u64(5..most);
            let trouble = self.one(kinds[rng.usize(..kinds.len())], time, rng);
            self.troubles.push((at, trouble));
        }
    }

    fn one(&self, kind: u8, time: u64, rng: &mut Rng) -> Trouble {
        let (server, client) = (rng.usize(..self.clocks.len()), rng.usize(..self.clients));
        match kind {
            0 => Trouble::Crash {
                server,
                data: match (self.durable[server], rng.u8(..3)) {
                    (true, _) => Data::Kept,
                    (false, 0) => Data::Older(rng.u64(0..=1_000)),
                    (false, _) => Data::Lost,
                },
                down: if rng.bool() { rng.u64(5..=100) } else { time },
            },
            1 => Trouble::Stop { server, time },
            2 => Trouble::Cut {
                client,
                server,
                there: true,
                back: true,
                time,
            },
            3 => {
                let there = rng.bool();
                Trouble::Cut {
                    client,
                    server,
                    there,
                    back: !there,
                    time,
                }
            }
            4 => Trouble::Break { client, server },
            5 => Trouble::Pause {
                client,
                time,
                suspended: rng.bool(),
            },
            7 => Trouble::Flush { server },
            _ => {
                let by = if rng.bool() {
                    rng.i64(20..=2_500)
                } else {
                    rng.i64(2_500..=60_000)
                };
                Trouble::Step {
                    server,
                    by: if rng.u8(..3) == 0 { -by } else { by },
                }
            }
        }
    }
}
