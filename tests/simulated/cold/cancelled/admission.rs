//! Callers of different locks are cancelled while they wait for admission.

use super::{Call, IMPATIENT, PATIENT, TIMEOUT, assert_not_overtaken, finished, longest_wait, simulate_with};

fn with_own_name(call: Call) -> Call {
    Call {
        request: |client| client.lock(fastrand::u64(..).to_string()),
        ..call
    }
}

/// The node serves about 125 acquires and their releases a second.
fn on_slow_node<const N: usize>(groups: [Vec<Call>; N]) -> [Vec<Call>; N] {
    simulate_with(1, groups, |world| {
        world.nodes[0].slowness.micros_per_request = 4_000
    })
}

#[test]
fn backlog_keeps_serving_and_protects_other_callers() {
    let patient = with_own_name(PATIENT);
    let [impatient, patient, limited, urgent] = on_slow_node([
        with_own_name(IMPATIENT).every(3, 0..6_000),
        patient.every(500, 3_000..6_000),
        Call {
            within: 1_200,
            ..patient
        }
        .every(500, 3_000..6_000),
        Call {
            head_start: 1,
            ..patient
        }
        .every(500, 3_000..6_000),
    ]);
    let served = finished(&impatient, 4_000..6_000);
    assert!(served >= 200, "{served} of 250");
    assert!(longest_wait(&patient) < 2 * TIMEOUT, "{patient:?}");
    assert_not_overtaken(&limited, &impatient);
    assert_not_overtaken(&urgent, &impatient);
}

#[test]
fn calls_that_are_shed_change_no_order() {
    let patient = with_own_name(PATIENT);
    let limited = Call {
        within: TIMEOUT,
        ..patient
    };
    let [others, patient] = on_slow_node([limited.every(3, 0..5_000), patient.every(200, 3_000..4_000)]);
    assert_not_overtaken(&patient, &others);
}
