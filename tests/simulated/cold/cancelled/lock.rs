//! Callers of one lock are cancelled.

use fastrand::Rng;

use super::{
    Call, IMPATIENT, PATIENT, ROUND_TRIP, TIMEOUT, assert_not_overtaken, finished, longest_wait, simulate,
    simulate_with,
};

/// A hold and its handover.
const CYCLE: u64 = PATIENT.work + ROUND_TRIP;

/// Four times what the lock can serve, from one client.
fn overload(end: u64) -> Vec<Call> {
    IMPATIENT.every(CYCLE as usize / 4, 0..end)
}

#[track_caller]
fn assert_near_capacity(calls: Vec<Call>, holders: u64) {
    let [calls] = simulate([calls]);
    let (served, capacity) = (finished(&calls, 2_000..4_000), holders * 2_000 / CYCLE);
    assert!(served * 4 >= capacity * 3, "{served} of {capacity}");
}

#[test]
fn overloaded_lock_keeps_serving() {
    assert_near_capacity(IMPATIENT.at_random(800, 4_000), 1);
}

/// No other client's release wakes this client, and each of its attempts is cancelled in flight.
#[test]
fn lone_client_keeps_serving() {
    assert_near_capacity(IMPATIENT.every(3, 0..4_000), 1);
}

#[test]
fn overloaded_semaphore_keeps_serving() {
    let permit = Call {
        request: |client| client.semaphore("hot", 2),
        ..IMPATIENT
    };
    assert_near_capacity(permit.at_random(800, 4_000), 2);
}

#[test]
fn urgent_callers_keep_being_served() {
    let urgent = Call {
        head_start: 60_000,
        ..IMPATIENT
    };
    assert_near_capacity(urgent.at_random(800, 4_000), 1);
}

#[test]
fn timeouts_may_differ_and_clients_may_hang_up() {
    let (mut calls, mut rng) = (IMPATIENT.at_random(1_000, 4_000), Rng::with_seed(0));
    for call in &mut calls {
        call.timeout = [30, rng.u64(1..TIMEOUT), 800, TIMEOUT][rng.usize(..4)];
    }
    assert_near_capacity(calls, 1);
}

/// A caller may compute each `within` from a request's deadline.
#[test]
fn limits_may_differ_by_some_milliseconds() {
    let slow = Call {
        work: 200,
        ..IMPATIENT
    };
    let (mut calls, mut rng) = (slow.every(10, 0..13_000), Rng::with_seed(0));
    for call in &mut calls {
        call.within = 10_000 - rng.u64(..50);
    }
    let [calls] = simulate_with(1, [calls], |_| ());
    let served = finished(&calls, 3_000..13_000);
    assert!(served >= 44, "{served} of 47");
}

/// In the order of arrival, these calls would get the lock, and be cancelled afterwards.
#[test]
fn cancelled_work_counts() {
    let slow = Call {
        work: 200,
        ..IMPATIENT
    };
    let [calls] = simulate([slow.every(70, 0..7_000)]);
    let served = finished(&calls, 3_000..7_000);
    assert!(served >= 16, "{served} of 19");
}

#[test]
fn patient_callers_wait_less_than_two_timeouts() {
    let remote = Call { client: 1, ..PATIENT };
    let [_, local, remote] = simulate([
        overload(6_000),
        PATIENT.every(300, 0..3_500),
        remote.every(300, 0..3_500),
    ]);
    for calls in [local, remote] {
        assert!(longest_wait(&calls) < 2 * TIMEOUT, "{calls:?}");
    }
}

#[test]
fn call_whose_limit_could_end_keeps_its_place() {
    let limited = Call {
        within: 1_200,
        ..PATIENT
    };
    let [others, limited] = simulate([overload(4_000), limited.every(170, 2_000..3_000)]);
    assert_not_overtaken(&limited, &others);
}

#[test]
fn lock_does_not_idle_while_a_call_is_passed_over() {
    let [others, patient] = simulate([overload(2_500), PATIENT.every(20, 2_100..2_500)]);
    let mut grants = Vec::from_iter(others.iter().chain(&patient).filter_map(|call| call.began));
    grants.retain(|at| *at >= 2_000);
    grants.sort_unstable();
    assert!(
        grants
            .windows(2)
            .all(|pair| pair[1] - pair[0] <= CYCLE + 2 * ROUND_TRIP),
        "{grants:?}"
    );
}

#[test]
fn nobody_is_passed_over_for_a_smaller_head_start() {
    for (head_start, client) in [(60_000, 0), (60_000, 1), (50, 0), (50, 1)] {
        let urgent = |call| Call { head_start, ..call };
        let [_, urgent, ordinary] = simulate([
            urgent(IMPATIENT).every(10, 0..2_500),
            urgent(PATIENT).every(100, 1_800..2_500),
            Call { client, ..PATIENT }.every(100, 1_850..2_600),
        ]);
        assert_not_overtaken(&urgent, &ordinary);
    }
}

#[test]
fn calls_that_reach_their_own_limits_change_no_order() {
    let limited = Call {
        within: TIMEOUT,
        ..PATIENT
    };
    let [others, patient] = simulate([limited.every(10, 0..3_500), PATIENT.every(100, 1_500..2_500)]);
    assert_not_overtaken(&patient, &others);
}

#[test]
fn cancellations_behind_one_holder_change_no_order() {
    for client in [0, 1] {
        let holder = Call {
            client,
            work: 2_000,
            ..PATIENT
        };
        let [.., patient] = simulate([
            holder.at(0),
            IMPATIENT.every(20, 50..900),
            PATIENT.every(100, 1_000..2_000),
        ]);
        assert_not_overtaken(&patient, &patient);
    }
}

#[test]
fn cancellations_in_an_outage_change_no_order() {
    let calls = [overload(900), PATIENT.every(100, 1_000..3_000)];
    let [_, patient] = simulate_with(3, calls, |world| {
        world.pass(500);
        for node in &mut world.nodes {
            node.down_until = world.now + 1_400;
            node.generation += 1;
        }
    });
    assert_not_overtaken(&patient, &patient);
}

#[test]
fn order_returns_within_seconds() {
    let [_, patient] = simulate([overload(2_000), PATIENT.every(10, 5_000..5_400)]);
    assert_not_overtaken(&patient, &patient);
}

#[test]
fn calls_get_their_places_back_when_cancellations_stop() {
    let slow = Call { work: 300, ..PATIENT };
    let impatient = Call {
        timeout: 10_000,
        ..slow
    };
    // The series ends about 21.5 s after the start. The earlier calls are passed over a second before, at two thirds of the timeout.
    // By their age alone, they would return only after 26 s.
    let [_, _, earlier, later] = simulate([
        impatient.every(20, 0..1_500),
        // The first nine calls keep the queue alive, and the others delay the next group.
        [slow.at(11_300).repeat(9), slow.at(14_000).repeat(21)].concat(),
        slow.every(100, 14_100..14_400),
        slow.every(250, 17_100..20_100),
    ]);
    assert!(later[0].began < earlier[2].began, "not passed over: {earlier:?}");
    assert_not_overtaken(&earlier, &later[4..]);
}
