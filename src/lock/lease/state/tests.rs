use std::cell::Cell;
use std::rc::Rc;

use super::*;
use crate::node::Reply;
use crate::node::votes::NodeVote;
use crate::options::LockOptions;
use crate::sys::clock::Clock;

const KEYS: &str = "keys";
const ZERO: Duration = Duration::ZERO;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Three nodes whose clocks a test can move.
#[derive(Clone, Default)]
struct TestView {
    version: u64,
    advanced: Rc<Cell<[u64; 3]>>,
}

impl NodeView for TestView {
    fn version(&self) -> u64 {
        self.version
    }

    fn lists(&self) -> Lists {
        Lists::single(3)
    }

    fn name(&self, node: usize) -> Arc<str> {
        format!("n{node}").into()
    }

    fn clock_advanced(&self, node: usize) -> Duration {
        secs(self.advanced.get()[node])
    }
}

/// A lease that nodes 0 and 1 have granted at second 0, with a TTL of 10 s and a validity of 9 s.
struct Fixture {
    state: LeaseState<&'static str, TestView>,
    view: TestView,
    clock: Clock,
    started: Moment,
}

impl Fixture {
    fn new() -> Fixture {
        let clock = Clock::new(Arc::new(|| ZERO));
        let started = clock.now();
        let view = TestView {
            version: 1,
            ..TestView::default()
        };
        let settings = LockSettings {
            lease_ttl: secs(10),
            validity: secs(9),
            ..LockOptions::default().settings().unwrap()
        };
        let mut expiries = Expiries::new(view.lists());
        expiries.confirm(0, secs(9), ZERO);
        expiries.confirm(1, secs(9), ZERO);
        let counters = HeldCounters {
            _clock: clock.count_lease(),
            _gauge: GaugeGuard::lease(None),
        };
        Fixture {
            state: LeaseState::new(KEYS, counters, settings, started, view.clone(), expiries, ZERO),
            view,
            clock,
            started,
        }
    }

    fn at(&self, second: u64) -> Moment {
        self.started + secs(second)
    }

    /// Returns the deadline in seconds since the acquire.
    fn deadline(&self) -> u64 {
        self.state.deadline().since(self.started).as_secs()
    }

    /// Records an extension that was sent and confirmed at `second`.
    fn renew(&mut self, second: u64, nodes: &[usize]) -> bool {
        let now = self.at(second);
        let confirmed = nodes.iter().map(|node| (*node, ZERO));
        self.state
            .record_renewal(&extension(&self.view, now), confirmed, now, ZERO)
    }

    /// Sets how far each node's clock has jumped. Returns whether the deadline moved.
    fn jump(&mut self, advanced: [u64; 3], late_nodes: &[usize]) -> bool {
        self.view.advanced.set(advanced);
        let grants = late_nodes.iter().map(|&node| (node, ZERO));
        self.state
            .apply_clock_jumps(advanced.iter().sum(), |_, _| grants.collect())
    }

    fn set_max_hold(&mut self, seconds: u64) {
        self.state
            .change_settings(|settings| settings.max_hold = Some(secs(seconds)));
    }

    fn expiry_reason(&self, second: u64, slept: u64) -> LossReason {
        self.state.expiry_reason(self.at(second), secs(slept))
    }
}

fn extension(view: &TestView, sent: Moment) -> Extension<'_, TestView> {
    Extension {
        view,
        sent,
        lease_ttl: secs(10),
        key_ttl: secs(10),
        validity: secs(9),
    }
}

fn votes(reply: Reply) -> Votes {
    let vote = NodeVote {
        node: "n".into(),
        answer: Some(Ok(reply)),
    };
    Votes::new(vec![vote; 3])
}

const EXPIRED: LossReason = LossReason::Expired { last_failure: None };

#[test]
fn held_until_deadline() {
    let mut lease = Fixture::new();
    let (before, deadline, after) = (lease.at(8), lease.at(9), lease.at(10));
    assert_eq!(lease.state.remaining(before), secs(1));
    assert!(!lease.state.is_overdue(before));
    assert_eq!(lease.state.keys_if_held(before).copied(), Some(KEYS));
    for now in [deadline, after] {
        assert_eq!(lease.state.remaining(now), ZERO);
        assert!(lease.state.is_overdue(now));
        assert_eq!(lease.state.keys_if_held(now), None);
    }
    assert!(!lease.state.has_ended());
    assert_eq!(lease.state.keys(), Some(&KEYS));
    assert_eq!(lease.state.take_lost_keys(), None);
}

#[test]
fn release_returns_keys_once() {
    let mut lease = Fixture::new();
    assert!(lease.state.take_counters().is_none());
    assert_eq!(lease.state.give_up(), GivenUp::Held(KEYS));
    // The counters must not be dropped while the caller holds the mutex.
    assert_eq!(lease.clock.leases(), 1);
    drop(lease.state.take_counters());
    assert_eq!(lease.clock.leases(), 0);
    assert_eq!(lease.state.give_up(), GivenUp::NoKeys);
    assert!(lease.state.has_ended());
    assert_eq!(lease.state.keys(), None);
    assert_eq!(lease.state.remaining(lease.at(1)), ZERO);
    assert!(!lease.state.is_overdue(lease.at(20)));
    assert!(!lease.state.lose(EXPIRED));
    assert_eq!(lease.state.loss(), None);
    assert!(!lease.renew(1, &[0, 1]));
}

#[test]
fn loss_keeps_keys_until_given_up() {
    let mut lease = Fixture::new();
    assert!(lease.state.lose(EXPIRED));
    assert_eq!(lease.clock.leases(), 1);
    drop(lease.state.take_counters());
    assert_eq!(lease.clock.leases(), 0);
    assert!(!lease.state.lose(LossReason::MaxHold));
    assert_eq!(lease.state.keys(), Some(&KEYS));
    assert_eq!(lease.state.keys_if_held(lease.started), None);
    assert_eq!(lease.state.give_up(), GivenUp::Lost(KEYS));
    assert_eq!(lease.state.give_up(), GivenUp::NoKeys);
    assert_eq!(lease.state.loss(), Some(&EXPIRED));
}

#[test]
fn last_owner_closes_the_lease_to_new_owners() {
    let mut state = Fixture::new().state;
    assert!(state.add_owner());
    assert_eq!(state.owners(), 2);
    assert!(!state.remove_owner());
    assert!(state.remove_owner());
    assert!(!state.add_owner());
    assert_eq!(state.owners(), 0);
}

#[test]
fn renewal_counts_from_when_it_was_sent() {
    let mut lease = Fixture::new();
    let sent = extension(&lease.view, lease.at(3));
    let now = lease.at(5);
    assert!(
        lease
            .state
            .record_renewal(&sent, [(1, ZERO), (2, ZERO)], now, ZERO)
    );
    assert_eq!((lease.deadline(), lease.state.renewals()), (12, 1));
    assert!(lease.renew(6, &[0, 1]));
    assert_eq!((lease.deadline(), lease.state.renewals()), (15, 2));
}

#[test]
fn late_renewal_changes_nothing() {
    let mut lease = Fixture::new();
    assert!(!lease.renew(9, &[0, 1, 2]));
    assert_eq!((lease.deadline(), lease.state.renewals()), (9, 0));
}

#[test]
fn longer_ttl_counts_once_confirmed() {
    let mut lease = Fixture::new();
    lease
        .state
        .change_settings(|settings| settings.lease_ttl = secs(20));
    assert_eq!(lease.state.settings().lease_ttl, secs(20));
    assert_eq!(lease.state.confirmed_lease_ttl(), secs(10));
    let now = lease.at(1);
    let longer = Extension {
        lease_ttl: secs(20),
        validity: secs(19),
        ..extension(&lease.view, now)
    };
    lease
        .state
        .record_renewal(&longer, [(0, ZERO), (1, ZERO)], now, ZERO);
    // An extension with the old TTL was still in flight.
    lease.renew(2, &[0, 1]);
    assert_eq!(
        (lease.state.confirmed_lease_ttl(), lease.deadline()),
        (secs(20), 20)
    );
}

#[test]
fn max_hold_caps_the_deadline() {
    let mut lease = Fixture::new();
    assert!(!lease.state.is_capped());
    lease.set_max_hold(11);
    assert_eq!(lease.state.max_hold_end(), Some(lease.at(11)));
    assert!(!lease.state.is_capped());
    lease.renew(5, &[0, 1]);
    assert_eq!(lease.deadline(), 11);
    assert!(lease.state.is_capped());
    lease.set_max_hold(7);
    assert_eq!(lease.deadline(), 7);
    assert_eq!(lease.expiry_reason(7, 0), LossReason::MaxHold);
}

#[test]
fn clock_jump_moves_the_deadline_earlier() {
    let mut lease = Fixture::new();
    assert!(!lease.jump([0, 0, 5], &[]), "node 2 has no key");
    assert!(lease.jump([4, 0, 5], &[]));
    assert_eq!(lease.deadline(), 5);
    let nodes = vec!["n0".into()];
    assert_eq!(lease.expiry_reason(5, 0), LossReason::ClockPutForward { nodes });
    assert!(!lease.jump([4, 0, 6], &[0, 1]), "a jump never extends the lease");
    assert_eq!(lease.deadline(), 5);
}

#[test]
fn deadline_is_recomputed_only_after_a_jump() {
    let mut lease = Fixture::new();
    assert!(lease.jump([1, 0, 0], &[]));
    assert!(!lease.state.apply_clock_jumps(1, |_, _| panic!("recomputed")));
}

#[test]
fn late_grant_makes_up_for_a_jump() {
    let mut lease = Fixture::new();
    assert!(!lease.jump([4, 0, 0], &[2]));
    assert_eq!(lease.deadline(), 9);
}

#[test]
fn late_confirmation_makes_up_for_a_jump() {
    let mut lease = Fixture::new();
    lease.renew(3, &[0, 1]);
    lease
        .state
        .record_confirmation(&extension(&lease.view, lease.at(3)), 2, ZERO);
    assert!(!lease.jump([4, 0, 0], &[]));
    assert_eq!(lease.deadline(), 12);
}

#[test]
fn renewal_in_the_same_view_keeps_earlier_confirmations() {
    let mut lease = Fixture::new();
    lease.renew(3, &[1, 2]);
    lease.jump([0, 0, 60], &[]);
    assert_eq!(lease.deadline(), 9, "node 0 still has the acquire's key");
}

#[test]
fn new_view_discards_replies_from_the_old_one() {
    let mut lease = Fixture::new();
    let old_view = lease.view.clone();
    lease.view.version = 2;
    lease.renew(3, &[1, 2]);
    let now = lease.at(4);
    let stale = extension(&old_view, now);
    lease
        .state
        .record_renewal(&stale, [(0, ZERO), (1, ZERO)], now, ZERO);
    assert_eq!((lease.state.view().version, lease.deadline()), (2, 12));
    lease.jump([0, 0, 10], &[0]);
    assert_eq!(
        lease.deadline(),
        2,
        "nothing is known about node 0 of the new view"
    );
}

#[test]
fn suspension_is_blamed_only_if_it_caused_the_expiry() {
    let mut lease = Fixture::new();
    assert_eq!(lease.expiry_reason(5, 0), EXPIRED);
    assert_eq!(
        lease.expiry_reason(12, 4),
        LossReason::Suspended { slept: secs(4) }
    );
    assert_eq!(lease.expiry_reason(12, 3), EXPIRED);
    assert_eq!(lease.expiry_reason(12, 2), EXPIRED);
    let now = lease.at(5);
    lease
        .state
        .record_renewal(&extension(&lease.view, now), [(0, ZERO), (1, ZERO)], now, secs(4));
    assert_eq!(
        lease.expiry_reason(14, 4),
        EXPIRED,
        "suspended before the renewal"
    );
}

#[test]
fn expiry_reports_the_last_failure() {
    let mut lease = Fixture::new();
    lease.state.record_failure(votes(Reply::Missing));
    let last_failure = Some(votes(Reply::Missing));
    assert_eq!(lease.expiry_reason(9, 0), LossReason::Expired { last_failure });
    lease.renew(1, &[0, 1]);
    assert_eq!(lease.expiry_reason(10, 0), EXPIRED);
}

#[test]
fn failing_flag_returns_its_previous_value() {
    let mut state = Fixture::new().state;
    assert!(!state.replace_is_renewal_failing(true));
    assert!(state.replace_is_renewal_failing(false));
    assert!(!state.replace_is_renewal_failing(false));
}

#[test]
fn takeover_needs_a_rival_before_the_deadline() {
    let mut lease = Fixture::new();
    lease.state.record_denial(&votes(Reply::Missing), lease.at(1));
    lease.state.record_denial(&votes(Reply::Foreign), lease.at(9));
    lease.state.record_denial(&votes(Reply::Foreign), lease.at(10));
    assert_eq!(lease.state.taken_over(), None);
    lease.state.record_denial(&votes(Reply::Foreign), lease.at(8));
    assert_eq!(lease.state.taken_over(), Some(&votes(Reply::Foreign)));
}
