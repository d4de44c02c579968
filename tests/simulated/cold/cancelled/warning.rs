//! A client warns when a lock's queue passes over calls.

use common::log::Log;
use fastrand::Rng;

use super::{Call, IMPATIENT, ROUND_TRIP, TIMEOUT, simulate_with};

/// Returns the lines that the calls cause in the log for overloads.
fn warnings(calls: Vec<Call>) -> Vec<String> {
    let (log, _guard) = Log::start();
    simulate_with(1, [calls], |_| ());
    let text = log.text();
    let lines = text.lines().filter(|line| line.contains("quorlock::overload"));
    lines.map(str::to_owned).collect()
}

#[test]
fn warning_names_the_lock_and_the_callers_timeout() {
    let lines = warnings(IMPATIENT.every(20, 0..4_000));
    assert_eq!(lines.len(), 1, "{lines:#?}");
    let (text, time) = lines[0]
        .split_once(r#" resource="hot" cancel_after_ms="#)
        .unwrap();
    assert!(
        text.contains("WARN") && text.ends_with("younger calls go first"),
        "{text}"
    );
    assert!(
        time.parse::<u64>().unwrap().abs_diff(TIMEOUT) <= ROUND_TRIP,
        "{time}"
    );
}

#[test]
fn each_client_warns_once_a_minute_for_all_of_its_locks() {
    let slow = Call {
        work: 200,
        ..IMPATIENT
    };
    let other_lock = Call {
        request: |client| client.lock("other"),
        ..slow
    };
    let other_client = Call { client: 1, ..slow };
    for (calls, end, expected) in [
        ([slow, other_lock], 58_000, 1),
        ([slow, other_lock], 70_000, 2),
        ([other_lock, other_client], 10_000, 2),
    ] {
        let lines = warnings(calls.map(|call| call.every(100, 0..end)).concat());
        assert_eq!(lines.len(), expected, "{lines:#?}");
    }
}

#[test]
fn hang_ups_at_half_the_capacity_cause_no_warning() {
    let (mut calls, mut rng) = (IMPATIENT.at_random(750, 60_000), Rng::with_seed(0));
    for call in &mut calls {
        call.client = 0;
        if rng.u8(..20) == 0 {
            call.timeout = rng.u64(1..TIMEOUT / 10);
        }
    }
    assert_eq!(warnings(calls), [""; 0]);
}
