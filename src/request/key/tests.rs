use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use super::*;
use crate::node::Fault;
use crate::request::{Answer, Outcome};

const SECOND: Duration = Duration::from_secs(1);
const GRANTED: Outcome = Outcome::granted(None);
const RELEASED: Answer = Ok(Outcome::Released {
    notified: false,
    waiters: None,
});
const MISSING: Answer = Ok(Outcome::Missing);

/// Returns a key with one open write on connection 1, the write's start, and the end of its lateness.
fn written() -> (KeyMachine, Instant, Instant) {
    let (mut key, now) = (KeyMachine::default(), Instant::now());
    key.write_sent(now, now + SECOND, Some(SECOND), Some(1));
    (key, now, now + 2 * SECOND)
}

#[test]
fn only_a_refusal_spares_the_deletion() {
    for (answer, needs_deletion, is_open) in [
        (Ok(GRANTED), true, false),
        (Err(Fault::Timeout { after: SECOND }), true, true),
        (Err(Fault::TooLate), false, false),
    ] {
        let (mut key, ..) = written();
        key.write_answered(&answer, true);
        assert_eq!(key.needs_deletion(), needs_deletion);
        assert_eq!(key.last_write().is_some(), is_open);
        key.won_without_answer(SECOND);
        assert!(key.needs_deletion());
        assert_eq!(key.late_grant(), answer.ok().map(|_| SECOND));
    }
}

#[test]
fn deletion_is_final_only_behind_the_write() {
    let (mut key, now, end) = written();
    key.give_up();
    key.write_answered(&Ok(GRANTED), true);
    assert!(!key.resend() && !key.is_resent());
    for (answer, sent, connection, step) in [
        (MISSING, now, 1, NextStep::Done),
        (MISSING, now, 2, NextStep::RepeatAt(end)),
        (MISSING, end, 2, NextStep::Done),
        (RELEASED, now, 2, NextStep::Done),
        (Err(Fault::Busy), end, 1, NextStep::Retry),
    ] {
        assert_eq!(key.deletion_answered(&answer, sent, Some(connection)), step);
    }
    key.set_abandoned();
    assert_eq!(
        key.deletion_answered(&MISSING, end, None),
        NextStep::AwaitPlainSet
    );
    key.abandoned_connection_closed();
    assert_eq!(key.deletion_answered(&MISSING, end, None), NextStep::Done);
}

#[test]
fn deleted_key_may_return_if_it_has_a_second_source() {
    let resend: fn(&mut KeyMachine) = |key| assert!(key.resend() && key.is_resent() && key.needs_review());
    for source in [resend, KeyMachine::assume_set, KeyMachine::undo_sent] {
        let (mut key, now, end) = written();
        source(&mut key);
        assert_eq!(
            key.deletion_answered(&RELEASED, now, Some(2)),
            NextStep::RepeatAt(end)
        );
    }
}

#[test]
fn earlier_connection_matters_until_its_write_is_too_late() {
    for (seconds, connection, is_final) in [(1, 1, true), (1, 2, false), (2, 2, true)] {
        let (mut key, start, _) = written();
        let now = start + seconds * SECOND;
        key.write_sent(now, now, None, Some(connection));
        let step = key.deletion_answered(&MISSING, now, Some(connection));
        assert_eq!(step == NextStep::Done, is_final);
    }
}

#[test]
fn unchecked_key_counts_only_after_a_grant_behind_all_undos() {
    for (has_succeeded, is_lost) in [(true, false), (false, false), (true, true)] {
        let mut key = KeyMachine::default();
        assert!(!is_lost || (key.checks_lost() && !key.checks_lost()));
        key.undo_sent();
        key.undo_sent();
        key.undo_answered(true);
        assert!(matches!(key.review(GRANTED), Err(Fault::VoidVote { .. })));
        assert_eq!(key.review(Outcome::Extended), Ok(Outcome::Unchecked));
        key.undo_answered(has_succeeded);
        assert_eq!(key.needs_deletion(), is_lost || !has_succeeded);
        assert_eq!(key.review(GRANTED), Ok(GRANTED));
        assert_eq!(key.review(Outcome::Extended), Ok(Outcome::Extended));
        assert!(!key.needs_review());
    }
}

#[test]
fn deletion_follows_an_abandoned_set_once() {
    for counts in [false, true] {
        let tracker = KeyTracker::default();
        let (tracked, node) = (tracker.open("a".into(), 1.into(), Instant::now()), NodeId(0));
        let writes = Arc::new(AtomicUsize::new(0));
        let counted = writes.clone();
        let connection: Arc<AbandonedConnection> = Arc::new(move |_| _ = counted.fetch_add(1, Relaxed));
        tracked.update(node, |key| counts || key.checks_lost());
        tracked.set_abandoned(node, &connection);
        tracked.update(node, KeyMachine::deletion_tried);
        assert!(!tracked.lock().on(node).has_deletion_behind_set());
        tracked.give_up(None);
        assert_eq!(writes.load(Relaxed), usize::from(!counts));
        tracked.update(node, KeyMachine::deletion_tried);
        assert_eq!(writes.load(Relaxed), 1);
        assert!(tracked.lock().on(node).has_deletion_behind_set());
        drop(tracked);
        assert!(lock(&tracker.0).is_empty());
    }
}

#[test]
fn resent_deletion_proves_no_loss() {
    assert_eq!(answer_after_resend(Fault::Busy, MISSING, true), Err(Fault::Busy));
    assert_eq!(answer_after_resend(Fault::Busy, MISSING, false), MISSING);
}

#[test]
fn a_second_client_counts_only_keys_that_the_first_has_checked() {
    let (unread, ..) = written();
    let mut granted = unread.clone();
    granted.write_answered(&Ok(GRANTED), true);
    // A parked request stays open after its grant (P7).
    let mut parked = unread.clone();
    parked.key_seen();
    let mut repairing = parked.clone();
    repairing.key_missed();
    for (mut first, expected) in [
        (granted, Outcome::Extended),
        (parked, Outcome::Extended),
        (unread, Outcome::Unchecked),
        (repairing, Outcome::Unchecked),
    ] {
        let mut second = first.hand_over();
        assert_eq!(second.review(Outcome::Extended), Ok(expected));
        assert_eq!(second.review(GRANTED), Ok(GRANTED));
        assert!(!first.begin_undo(), "the second client counts the key");
    }
}

#[test]
fn a_second_client_never_counts_a_key_that_an_undo_may_delete() {
    let (mut first, ..) = written();
    assert!(first.begin_undo());
    assert!(first.hand_over().review(GRANTED).is_err());
}

#[test]
fn a_key_is_only_unread_unless_its_checks_have_failed_or_were_lost() {
    let (unread, ..) = written();
    assert!(unread.clone().hand_over().is_only_unread());
    let events: [fn(&mut KeyMachine); 2] = [KeyMachine::undo_sent, |key| _ = key.checks_lost()];
    for event in events {
        let (mut first, mut second) = (unread.clone(), unread.clone().hand_over());
        event(&mut first);
        event(&mut second);
        assert!(!first.hand_over().is_only_unread() && !second.is_only_unread());
    }
}
