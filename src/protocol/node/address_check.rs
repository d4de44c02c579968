//! Decides when a client dials a node's address again, and what the server that answers there means (M9).
//!
//! A proxy or a load balancer may keep the open connections on an old master, while new ones reach a promoted
//! standby. Nothing on the open connections shows that, except that the master has lost a replica. A new client
//! cannot see an earlier loss, so it checks any master that has had replicas.
//!
//! A replica that merely restarts can look the same for some seconds, because it comes up as a master. So can a
//! standby that is promoted by a restart. Only time tells the two apart, so the address is *in doubt* meanwhile:
//! the client counts no vote, but keeps its connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::uptime::Uptime;

/// A server counts its uptime in whole seconds of its clock, so it can report up to a second too much.
const UPTIME_ERROR: Duration = Duration::from_secs(1);
/// A third of the default TTL. A long guard window does not mean that the running leases are long.
const MAX_DOUBT: Duration = Duration::from_secs(10);

/// How long a check lasts. Each call passes the current values, because a client learns the stored window only
/// after its first heartbeat.
#[derive(Clone, Copy)]
pub(crate) struct Windows {
    pub(crate) guard: Duration,
    /// For a check that only a backlog has started. Every backup leaves a backlog, so the long TTL of a
    /// client without the restart guard does not prolong that check.
    pub(crate) after_backlog: Duration,
}

/// What a heartbeat has read from the connected master.
pub(crate) struct Reading {
    pub(crate) run_id: Arc<str>,
    pub(crate) replicas: u64,
    pub(crate) has_backlog: bool,
    /// When the heartbeat began.
    pub(crate) started: Uptime,
    /// Whether the heartbeat's connection is so new that another dial would show the same.
    pub(crate) is_connection_new: bool,
    /// When the client began to open that connection.
    pub(crate) dialled_at: Uptime,
}

/// One further connection to the node's address.
pub(crate) struct Dial {
    /// The process that the client was connected to.
    pub(crate) expected: Arc<str>,
    pub(crate) started: Uptime,
    /// `None` if the dial has failed.
    pub(crate) reached: Option<Reached>,
}

/// The server that has answered a dial.
pub(crate) struct Reached {
    pub(crate) run_id: Arc<str>,
    pub(crate) is_master: bool,
    /// `None` if the server does not tell.
    pub(crate) uptime: Option<Duration>,
    /// A master that has run `REPLICAOF` was promoted on purpose, however young its process is.
    pub(crate) has_run_replicaof: bool,
}

/// What is known about one node's address. It outlasts a connection, because the next one may still lead to the
/// old master.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct AddressCheck {
    /// The master's process, to which all other fields refer.
    run_id: Arc<str>,
    replicas: u64,
    /// When the heartbeat began that has read `replicas`.
    counted_at: Option<Uptime>,
    /// Set while heartbeats dial the address again.
    dialling: Option<Dialling>,
    /// When the last heartbeat began that has dialled. One heartbeat may ask a node several times.
    last_dial: Option<Uptime>,
    was_started: bool,
    /// Whether the number of replicas has fallen between two heartbeats.
    has_seen_loss: bool,
    /// A time before the loss of the replica. `None` if the client has connected only afterwards.
    lost_after: Option<Uptime>,
    /// For each restarted master that this check has found: from when the client leaves for it.
    deadlines: BTreeMap<Arc<str>, Uptime>,
    doubt: Option<Doubt>,
}

/// Why heartbeats dial, and since when.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Dialling {
    /// The master has a backlog, so it may have lost a replica before the client has counted them.
    AfterBacklog(Uptime),
    /// The master has lost a replica, or a dial has found a restarted master.
    AfterLoss(Uptime),
}

impl Dialling {
    fn end(self, windows: Windows) -> Uptime {
        match self {
            Dialling::AfterBacklog(start) => start + windows.after_backlog,
            Dialling::AfterLoss(start) => start + windows.guard,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Doubt {
    /// When a dial last found a restarted master.
    since: Uptime,
    deadline: Uptime,
}

impl AddressCheck {
    /// Returns whether the connected master's votes must not count.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// Returns whether a dial that reaches `server` shows nothing, like one that fails. A balancer may spread
    /// its connections over a healthy master and its replicas.
    pub(crate) fn ignores(&self, server: &Reached) -> bool {
        !server.is_master && self.replicas > 0 && !self.has_seen_loss
    }

    /// Returns whether this heartbeat must dial the address again.
    pub(crate) fn must_dial(&mut self, reading: Reading, now: Uptime, windows: Windows) -> bool {
        if self.run_id != reading.run_id {
            *self = AddressCheck {
                run_id: reading.run_id,
                ..AddressCheck::default()
            };
        }
        if reading.replicas < self.replicas {
            self.has_seen_loss = true;
            self.start(Dialling::AfterLoss(now));
        } else if reading.has_backlog && !self.was_started {
            self.start(Dialling::AfterBacklog(now));
        }
        self.replicas = reading.replicas;
        self.counted_at = Some(reading.started);
        self.confirm(reading.dialled_at);

        let is_checking = self.dialling.is_some() || self.is_in_doubt();
        // A backlog can stay for good, so it must not cost each short job a second connection.
        let has_just_dialled = reading.is_connection_new && self.lost_after.is_none();
        if !is_checking || has_just_dialled || self.last_dial == Some(reading.started) {
            return false;
        }
        self.last_dial = Some(reading.started);
        // The first heartbeat after the window dials, too, because the process may have been paused until then.
        self.dialling.take_if(|dialling| dialling.end(windows) <= now);
        true
    }

    /// Returns whether the client must leave its master.
    pub(crate) fn must_leave(&mut self, dial: Dial, now: Uptime, windows: Windows) -> bool {
        if dial.expected != self.run_id {
            return false;
        }
        match dial.reached {
            // A failure shows no move: the old master may only be at its limit of connections.
            None => {}
            Some(same) if same.run_id == self.run_id => {
                self.confirm(dial.started);
                return false;
            }
            Some(other) if self.may_be_lost_replica(&other, now) => {
                let longest = MAX_DOUBT.min(windows.guard / 3);
                // A dial that reaches the old master in between does not move the deadline. Otherwise a balancer
                // that alternates between two masters would keep their clients apart for good.
                let deadline = *self.deadlines.entry(other.run_id).or_insert(now + longest);
                self.doubt = Some(Doubt { since: now, deadline });
                self.dialling = Some(Dialling::AfterLoss(now));
            }
            Some(_) => return true,
        }
        self.doubt.is_some_and(|doubt| doubt.deadline <= now)
    }

    fn start(&mut self, dialling: Dialling) {
        // A check that has found nothing but a backlog must not hide the time of a loss that the client sees.
        if !matches!(self.dialling, Some(Dialling::AfterLoss(_))) {
            self.lost_after = self.counted_at;
            self.deadlines.clear();
        }
        self.dialling = Some(dialling);
        self.was_started = true;
    }

    /// Records that a dial has reached the master. A slow dial from before the doubt proves nothing.
    fn confirm(&mut self, dialled_at: Uptime) {
        self.doubt.take_if(|doubt| doubt.since < dialled_at);
    }

    /// Returns whether `other` may be a master only because it has started since the replica was lost.
    fn may_be_lost_replica(&self, other: &Reached, now: Uptime) -> bool {
        let has_started_since = |lost| {
            let longest = now.since(lost) + UPTIME_ERROR;
            other.uptime.is_some_and(|uptime| uptime <= longest)
        };
        // A loss that the client has not seen may be of any age.
        other.is_master && !other.has_run_replicaof && self.lost_after.is_none_or(has_started_since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: Windows = windows(30, 30);
    const STORED: Windows = windows(300, 300);
    const LONG_TTL: Windows = windows(600, 30);

    const fn windows(guard: u64, after_backlog: u64) -> Windows {
        Windows {
            guard: Duration::from_secs(guard),
            after_backlog: Duration::from_secs(after_backlog),
        }
    }

    fn at(seconds: u64) -> Uptime {
        Uptime(Duration::from_secs(seconds))
    }

    fn reading(time: u64, replicas: u64) -> Reading {
        Reading {
            run_id: "old".into(),
            replicas,
            has_backlog: true,
            started: at(time),
            is_connection_new: false,
            dialled_at: at(0),
        }
    }

    fn master(run_id: &str, uptime: u64) -> Reached {
        Reached {
            run_id: run_id.into(),
            is_master: true,
            uptime: Some(Duration::from_secs(uptime)),
            has_run_replicaof: false,
        }
    }

    impl AddressCheck {
        /// Returns the check of a master that had a replica at 100 s, and none at 102 s. The client is new.
        fn after_loss() -> AddressCheck {
            let mut check = AddressCheck::default();
            assert!(check.beat(reading(100, 1)));
            assert!(check.beat(reading(102, 0)));
            check
        }

        fn beat(&mut self, reading: Reading) -> bool {
            let now = reading.started;
            self.must_dial(reading, now, DEFAULT)
        }

        fn dial(&mut self, time: u64, reached: impl Into<Option<Reached>>) -> bool {
            self.dial_with(DEFAULT, time, reached)
        }

        fn dial_with(&mut self, windows: Windows, time: u64, reached: impl Into<Option<Reached>>) -> bool {
            let dial = Dial {
                expected: "old".into(),
                started: at(time),
                reached: reached.into(),
            };
            self.must_leave(dial, at(time), windows)
        }
    }

    #[test]
    fn each_heartbeat_of_a_window_dials_once() {
        let mut check = AddressCheck::after_loss();
        let dials = [102, 104, 104, 500, 502].map(|time| check.beat(reading(time, 0)));
        assert_eq!(dials, [false, true, false, true, false]);
    }

    #[test]
    fn any_backlog_starts_one_check_for_each_process() {
        let mut check = AddressCheck::default();
        for (run_id, replicas) in [("old", 0), ("new", 1), ("next", 2)] {
            let dials = [0, 29, 30, 32].map(|time| {
                check.beat(Reading {
                    run_id: run_id.into(),
                    ..reading(time, replicas)
                })
            });
            assert_eq!(dials, [true, true, true, false]);
        }
        assert!(!AddressCheck::default().beat(Reading {
            has_backlog: false,
            ..reading(0, 0)
        }));
    }

    #[test]
    fn only_a_replica_of_a_master_that_shows_no_loss_is_ignored() {
        let replica = Reached {
            is_master: false,
            ..master("replica", 0)
        };
        for (counts, is_ignored) in [([1, 1], true), ([0, 1], true), ([2, 1], false), ([0, 0], false)] {
            let mut check = AddressCheck::default();
            for (time, replicas) in (0..).zip(counts) {
                check.beat(reading(time, replicas));
            }
            assert_eq!(check.ignores(&replica), is_ignored, "{counts:?}");
            assert!(!check.ignores(&master("new", 0)));
        }
    }

    #[test]
    fn a_check_lasts_for_a_stored_window_that_the_client_learns_after_its_start() {
        let mut check = AddressCheck::default();
        assert!(check.beat(reading(0, 0)));
        let dials = [30, 60, 299, 300, 302].map(|time| check.must_dial(reading(time, 0), at(time), STORED));
        assert_eq!(dials, [true, true, true, true, false]);
    }

    #[test]
    fn a_long_ttl_prolongs_only_a_check_that_has_more_cause_than_a_backlog() {
        let dials = |mut check: AddressCheck| {
            [104, 134, 136, 800, 802].map(|time| check.must_dial(reading(time, 0), at(time), LONG_TTL))
        };
        assert_eq!(dials(AddressCheck::default()), [true, true, false, false, false]);
        assert_eq!(dials(AddressCheck::after_loss()), [true, true, true, true, false]);

        let mut misled = AddressCheck::default();
        misled.beat(reading(100, 0));
        misled.dial(100, master("new", 1));
        misled.dial(102, master("old", 900));
        assert_eq!(dials(misled), [true, true, true, true, false]);
    }

    #[test]
    fn a_new_connection_counts_as_a_dial_unless_the_client_has_seen_the_loss() {
        let on_new_connection = |time| Reading {
            is_connection_new: true,
            ..reading(time, 0)
        };
        let mut check = AddressCheck::default();
        assert!(!check.beat(on_new_connection(0)));
        assert!(check.beat(reading(2, 0)));
        assert!(AddressCheck::after_loss().beat(on_new_connection(104)));
    }

    #[test]
    fn only_a_master_that_has_started_since_the_loss_is_waited_for() {
        let replica = Reached {
            is_master: false,
            ..master("new", 0)
        };
        let without_uptime = Reached {
            uptime: None,
            ..master("new", 0)
        };
        let promoted = Reached {
            has_run_replicaof: true,
            ..master("new", 0)
        };
        let cases = [
            (master("new", 5), true),
            (master("new", 6), false),
            (replica, false),
            (promoted, false),
            (without_uptime, false),
        ];
        for (other, is_waited_for) in cases {
            let mut check = AddressCheck::after_loss();
            assert_eq!(check.dial(104, other), !is_waited_for);
            assert_eq!(check.is_in_doubt(), is_waited_for);
        }
    }

    #[test]
    fn a_client_that_has_not_seen_the_loss_waits_for_any_master_that_was_not_promoted() {
        let mut check = AddressCheck::default();
        check.beat(reading(0, 0));
        assert!(!check.dial(2, master("new", 3_000)) && check.is_in_doubt());
        assert!(!check.dial(4, master("old", 9_000)) && !check.is_in_doubt());
        let promoted = Reached {
            has_run_replicaof: true,
            ..master("promoted", 3_000)
        };
        assert!(check.dial(6, promoted));
    }

    #[test]
    fn a_long_window_does_not_prolong_the_doubt() {
        for (windows, seconds) in [(windows(9, 9), 3), (STORED, 10), (LONG_TTL, 10)] {
            let mut check = AddressCheck::after_loss();
            let leaves =
                [0, seconds - 1, seconds].map(|time| check.dial_with(windows, 104 + time, master("new", 1)));
            assert_eq!(leaves, [false, false, true]);
        }
    }

    #[test]
    fn only_a_later_dial_to_the_old_master_ends_the_doubt() {
        let mut check = AddressCheck::after_loss();
        check.dial(104, master("new", 1));
        assert!(!check.dial(103, master("old", 900)) && !check.dial(106, None));
        assert!(check.beat(reading(107, 0)) && check.is_in_doubt());
        assert!(!check.dial(120, master("old", 900)) && !check.is_in_doubt());
        assert!(!check.dial(122, None));
    }

    #[test]
    fn a_later_connection_to_either_master_ends_the_doubt() {
        for run_id in ["old", "new"] {
            let mut check = AddressCheck::after_loss();
            check.dial(104, master("new", 1));
            check.beat(Reading {
                run_id: run_id.into(),
                dialled_at: at(105),
                ..reading(106, 0)
            });
            assert!(!check.is_in_doubt());
        }
    }

    #[test]
    fn the_client_leaves_a_third_of_the_window_after_it_first_found_a_master() {
        let mut check = AddressCheck::after_loss();
        check.dial(104, master("new", 1));
        check.dial(108, master("old", 900));
        assert!(!check.dial(113, master("new", 10)));
        assert!(check.dial(114, None) && check.dial(114, master("new", 11)));
        // The next replica of a rolling restart gets its own time, and the check goes on for it.
        assert!(!check.dial(130, master("next", 1)) && !check.dial(132, master("old", 900)));
        assert!(check.beat(reading(140, 0)) && check.beat(reading(142, 0)));
    }

    #[test]
    fn a_dial_from_before_a_change_of_the_server_is_ignored() {
        let mut check = AddressCheck::after_loss();
        check.beat(Reading {
            run_id: "new".into(),
            ..reading(104, 0)
        });
        assert!(!check.dial(105, master("other", 1)) && !check.is_in_doubt());
    }
}
