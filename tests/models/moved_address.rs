//! Checks that a client leaves an old master in time (M9), in every interleaving, and that weaker rules fail.
//!
//! One address leads to a master with one or two standbys. The first standby is promoted, or restarts as a
//! master, and the address may lead to it within a guard window. A restarted standby may also be only a
//! replica that has forgotten its role: the address then returns before that server's guard ends. The old
//! master stays up, and keeps its connections.
//!
//! A holder and its rival start at any step, and the holder may pause for any time. The holder runs the
//! library's own `AddressCheck`. The rival reaches the standby, which lacks the holder's key. Time passes in
//! ticks of one heartbeat period. Every dial succeeds, because M9 promises nothing otherwise.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::protocol::node::address_check::{AddressCheck, Dial, Reached, Reading, Windows};
use crate::protocol::node::uptime::Uptime;
use crate::search::search;

const TICK: Duration = Duration::from_secs(5);
/// The guard window and the TTL, in ticks.
const WINDOW: u8 = 3;
/// How long a client waits for the address to return from a restarted replica.
const DOUBT: u8 = WINDOW / 3;
/// By then, the first check of the earliest client has ended.
const LAST_LOSS: u8 = WINDOW + 1;

const TWO_HOLDERS: &str = "two holders";
const LEAVES_HEALTHY_MASTER: &str = "the holder leaves a master that has all of its replicas";
const LEAVES_TOO_SOON: &str = "the holder leaves for a replica that has only just restarted";

const RIVAL_LOCKS: &str = "the rival locks on the standby";
const HOLDER_LEAVES: &str = "the holder leaves the old master";
const VOTES_RESUME: &str = "the address returns, and the holder's votes count again";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rules {
    Complete,
    BacklogIsIgnored,
    BacklogCountsOnlyWithoutReplicas,
    AnyReplicaShowsAMove,
    VotesCountInDoubt,
    RestartCountsAsPromotion,
    /// The complete rules, but the address may move a tick later than they allow.
    LateMove,
}

/// How the first standby has become a master.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Loss {
    at: u8,
    is_restart: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Address {
    #[default]
    AtMaster,
    AtStandby {
        since: u8,
    },
    /// The restarted standby is a replica again.
    Returned,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Holder {
    /// When it has connected to the old master.
    connected_at: Option<u8>,
    check: AddressCheck,
    /// Whether a heartbeat has succeeded in this tick, so that votes count (M3).
    is_fresh: bool,
    /// The last tick in which its lease may be valid.
    lease_until: Option<u8>,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct State {
    now: u8,
    /// The number that the old master reports.
    replicas: u64,
    loss: Option<Loss>,
    /// Whether the second standby follows the first, which makes a restart a promotion.
    is_repointed: bool,
    address: Address,
    holder: Holder,
    /// When the rival has connected to the standby, and so has started its restart guard (M2).
    rival_since: Option<u8>,
}

fn uptime(tick: u8) -> Uptime {
    Uptime(TICK * tick.into())
}

impl State {
    fn with(&self, change: impl FnOnce(&mut State)) -> State {
        let mut next = self.clone();
        change(&mut next);
        next
    }

    fn standby_grants_locks(&self) -> bool {
        self.rival_since.is_some_and(|since| self.now > since + WINDOW)
    }

    /// Returns the servers that a new connection may reach.
    fn behind_address(&self) -> Vec<Reached> {
        let server = |run_id: &str, is_master| Reached {
            run_id: run_id.into(),
            is_master,
            uptime: Some(Duration::from_hours(24)),
            has_run_replicaof: false,
        };
        match (self.loss, self.address) {
            // A balancer may spread its connections over a healthy group.
            (None, _) => vec![server("master", true), server("standby", false)],
            (Some(loss), Address::AtStandby { .. }) if loss.is_restart => vec![Reached {
                uptime: Some(uptime(self.now).since(uptime(loss.at))),
                ..server("standby", true)
            }],
            (Some(_), Address::AtStandby { .. }) => vec![Reached {
                has_run_replicaof: true,
                ..server("standby", true)
            }],
            (Some(_), _) => vec![server("master", true)],
        }
    }
}

struct Model {
    rules: Rules,
    /// What has happened in any state, to show that the search is not empty.
    events: BTreeSet<&'static str>,
}

impl Model {
    fn steps(&mut self, state: &State, next: &mut Vec<State>) -> Result<(), &'static str> {
        if state.standby_grants_locks() {
            self.events.insert(RIVAL_LOCKS);
            if state.holder.lease_until.is_some() {
                return Err(TWO_HOLDERS);
            }
        }
        // This leaves time for the latest move, a late rival, and the guard.
        let end = state.loss.map_or(LAST_LOSS, |loss| loss.at + 2 * WINDOW + 2);
        if state.now < end {
            next.push(state.with(|state| {
                state.now += 1;
                state.holder.is_fresh = false;
                state.holder.lease_until.take_if(|until| *until < state.now);
            }));
        }
        self.steps_of_servers(state, next);
        self.steps_of_clients(state, next)
    }

    fn steps_of_servers(&self, state: &State, next: &mut Vec<State>) {
        let now = state.now;
        let Some(loss) = state.loss else {
            next.extend([false, true].map(|is_restart| {
                state.with(|state| {
                    state.loss = Some(Loss { at: now, is_restart });
                    state.replicas -= 1;
                })
            }));
            return;
        };
        if state.replicas > 0 && state.address != Address::Returned {
            next.push(state.with(|state| {
                state.is_repointed = true;
                state.replicas -= 1;
            }));
        }
        let time_to_move = WINDOW + u8::from(self.rules == Rules::LateMove);
        let may_return = loss.is_restart && !state.is_repointed && !state.standby_grants_locks();
        match state.address {
            Address::AtMaster if now < loss.at + time_to_move => {
                next.push(state.with(|state| state.address = Address::AtStandby { since: now }));
            }
            Address::AtStandby { .. } if may_return => next.push(state.with(|state| {
                state.address = Address::Returned;
                state.replicas += 1;
                state.rival_since = None;
            })),
            _ => {}
        }
    }

    fn steps_of_clients(&mut self, state: &State, next: &mut Vec<State>) -> Result<(), &'static str> {
        let (now, holder) = (state.now, &state.holder);
        let has_moved = matches!(state.address, Address::AtStandby { .. });
        if has_moved && state.rival_since.is_none() {
            next.push(state.with(|state| state.rival_since = Some(now)));
        }
        match holder.connected_at {
            None if has_moved => {}
            None => next.push(state.with(|state| state.holder.connected_at = Some(now))),
            Some(connected_at) if !holder.is_fresh => {
                for server in state.behind_address() {
                    next.push(self.heartbeat(state, connected_at, server)?);
                }
            }
            Some(_) if holder.check.is_in_doubt() && self.rules != Rules::VotesCountInDoubt => {}
            // An acquire or a renewal, which may come at the very end of this tick.
            Some(_) => next.push(state.with(|state| state.holder.lease_until = Some(now + WINDOW))),
        }
        Ok(())
    }

    /// Returns the state after a heartbeat of the holder. If that heartbeat dials, it reaches `server`.
    fn heartbeat(
        &mut self,
        state: &State,
        connected_at: u8,
        mut server: Reached,
    ) -> Result<State, &'static str> {
        let (mut next, now) = (state.clone(), uptime(state.now));
        let windows = Windows {
            guard: TICK * WINDOW.into(),
            after_backlog: TICK * WINDOW.into(),
        };
        let reading = Reading {
            run_id: "master".into(),
            replicas: state.replicas,
            has_backlog: match self.rules {
                Rules::BacklogIsIgnored => false,
                Rules::BacklogCountsOnlyWithoutReplicas => state.replicas == 0,
                _ => true,
            },
            started: now,
            is_connection_new: connected_at == state.now,
            dialled_at: uptime(connected_at),
        };
        server.has_run_replicaof |= self.rules == Rules::RestartCountsAsPromotion;
        let check = &mut next.holder.check;
        let must_leave = check.must_dial(reading, now, windows) && {
            let is_ignored = check.ignores(&server) && self.rules != Rules::AnyReplicaShowsAMove;
            let dial = Dial {
                expected: "master".into(),
                started: now,
                reached: (!is_ignored).then_some(server),
            };
            check.must_leave(dial, now, windows)
        };
        if !must_leave {
            if state.holder.check.is_in_doubt() && !check.is_in_doubt() {
                self.events.insert(VOTES_RESUME);
            }
            next.holder.is_fresh = true;
            return Ok(next);
        }
        let (Some(loss), Address::AtStandby { since }) = (state.loss, state.address) else {
            return Err(LEAVES_HEALTHY_MASTER);
        };
        if loss.is_restart && !state.is_repointed && state.now < since + DOUBT {
            return Err(LEAVES_TOO_SOON);
        }
        self.events.insert(HOLDER_LEAVES);
        next.holder.connected_at = None;
        Ok(next)
    }
}

/// Returns what can happen under `rules`, or the first violation.
fn check(rules: Rules, standbys: u64) -> Result<BTreeSet<&'static str>, &'static str> {
    let mut model = Model {
        rules,
        events: BTreeSet::new(),
    };
    let first = State {
        replicas: standbys,
        ..State::default()
    };
    let states = search(first, |state, next| model.steps(state, next))?;
    println!("{rules:?} with {standbys} standbys: {states} states");
    Ok(model.events)
}

#[test]
fn a_holder_gets_no_rival_and_stays_with_a_master_that_is_not_replaced() {
    for standbys in [1, 2] {
        let events = [RIVAL_LOCKS, HOLDER_LEAVES, VOTES_RESUME];
        assert_eq!(check(Rules::Complete, standbys), Ok(events.into()));
    }
}

#[test]
fn a_check_only_for_masters_without_replicas_gives_a_rival_beside_a_second_standby() {
    let rules = Rules::BacklogCountsOnlyWithoutReplicas;
    assert_eq!(
        [1, 2].map(|standbys| check(rules, standbys).err()),
        [None, Some(TWO_HOLDERS)]
    );
}

#[test]
fn other_weaker_rules_fail() {
    for (rules, violation) in [
        (Rules::BacklogIsIgnored, TWO_HOLDERS),
        (Rules::VotesCountInDoubt, TWO_HOLDERS),
        (Rules::LateMove, TWO_HOLDERS),
        (Rules::AnyReplicaShowsAMove, LEAVES_HEALTHY_MASTER),
        (Rules::RestartCountsAsPromotion, LEAVES_TOO_SOON),
    ] {
        assert_eq!(check(rules, 1), Err(violation), "{rules:?}");
    }
}
