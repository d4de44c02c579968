//! Readers and writers overload one lock.

use quorlock::MAX_READERS;

use super::{Call, IMPATIENT, PATIENT, ROUND_TRIP, TIMEOUT, finished, simulate, simulate_with};

fn reader(call: Call) -> Call {
    Call {
        request: |client| client.lock("hot").shared(),
        ..call
    }
}

fn assert_both_are_served(call: Call) {
    let calls = [reader(call).at_random(1_200, 3_500), call.at_random(2_000, 3_500)];
    let served = simulate_with(1, calls, |_| ()).map(|calls| finished(&calls, 2_000..3_500));
    assert!(served.iter().all(|count| *count >= 8), "{served:?}");
}

#[test]
fn readers_and_writers_that_give_up_are_both_served() {
    assert_both_are_served(Call {
        within: TIMEOUT,
        ..PATIENT
    });
}

#[test]
fn readers_and_writers_that_are_cancelled_are_both_served() {
    assert_both_are_served(IMPATIENT);
}

/// The guarantees advise this head start.
#[test]
fn a_head_start_gives_impatient_writers_their_turns_beside_patient_readers() {
    let on_eight_clients = |mut calls: Vec<Call>| {
        for (number, call) in calls.iter_mut().enumerate() {
            call.client = number % 8;
        }
        calls
    };
    let read = Call {
        work: 300,
        ..reader(PATIENT)
    };
    let giving_up = Call {
        within: TIMEOUT,
        ..PATIENT
    };
    for writer in [giving_up, IMPATIENT] {
        let write = Call {
            work: 14,
            head_start: 2_000,
            ..writer
        };
        let calls = [read.at_random(400, 10_000), write.at_random(100, 10_000)].map(on_eight_clients);
        let [reads, writes] = simulate_with(1, calls, |_| ()).map(|calls| finished(&calls, 0..u64::MAX));
        assert!(reads == 400 && writes >= 90, "{reads} reads, {writes} writes");
    }
}

#[test]
fn reservation_lasts_until_the_last_writer_leaves() {
    for writer in [
        IMPATIENT,
        Call {
            within: TIMEOUT,
            ..PATIENT
        },
    ] {
        let reader = Call {
            client: 1,
            ..reader(PATIENT)
        };
        let [_, _, single_attempts, waiting] = simulate([
            Call {
                work: 2_500,
                ..reader
            }
            .at(0),
            writer.every(300, 100..701),
            Call {
                within: 0,
                client: 2,
                ..reader
            }
            .every(25, 1_000..1_650),
            reader.at(800),
        ]);
        assert!(
            single_attempts.iter().all(|call| call.began.is_none()),
            "{single_attempts:?}"
        );
        assert!(
            (900..900 + 5 * ROUND_TRIP).contains(&waiting[0].waited()),
            "{waiting:?}"
        );
    }
}

#[test]
fn readers_that_pile_up_behind_a_writer_all_enter() {
    let readers = Call {
        work: 200,
        ..reader(PATIENT)
    }
    .at_random(600, 3_000);
    let [_, readers] = simulate_with(
        1,
        [
            Call {
                work: 2_000,
                ..PATIENT
            }
            .at(0),
            readers,
        ],
        |_| (),
    );
    assert_eq!(finished(&readers, 0..4_000), 600);
}

#[test]
fn only_readers_that_were_behind_a_writer_wait_for_room() {
    let reader = Call {
        work: 3_000,
        within: 1_500,
        ..reader(PATIENT)
    };
    let calls = [
        Call { work: 500, ..PATIENT }.at(0),
        reader.at(100).repeat(MAX_READERS + 5),
        [Call { client: 1, ..reader }.at(1_000), reader.at(2_500)].concat(),
    ];
    let [_, piled_up, later] = simulate_with(1, calls, |_| ());
    for (calls, count, after) in [(piled_up, 5, reader.within), (later, 2, 0)] {
        let failed = Vec::from_iter(calls.iter().filter(|call| call.failed.is_some()));
        assert_eq!(failed.len(), count);
        for call in failed {
            let (kind, at) = call.failed.unwrap();
            assert_eq!(kind, "too_many_readers");
            assert!(
                (after..after + 3 * ROUND_TRIP).contains(&(at - call.arrival)),
                "{call:?}"
            );
        }
    }
}
