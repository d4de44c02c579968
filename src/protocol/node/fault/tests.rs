use super::*;
use crate::protocol::set::agreed_view::tests::{initial, joint};

const WAIT: Duration = Duration::from_secs(7);

fn restarted() -> Fault {
    Fault::Restarted {
        ago: Duration::from_secs(1),
        remaining: WAIT,
    }
}

/// The conflict of a client that is configured with the nodes `b` and `c`.
fn conflict_with(view: AgreedView) -> Arc<ListConflict> {
    ListConflict::with_agreed(&["b".into(), "c".into()], &Arc::new(view))
}

#[test]
fn faults_that_end_by_waiting_report_the_wait() {
    let waiting = [
        restarted(),
        Fault::Evicted {
            remaining: WAIT,
            advice: None,
        },
        Fault::Replaced { remaining: WAIT },
        Fault::Unsettled { remaining: WAIT },
    ];
    for fault in waiting {
        assert_eq!(fault.gives_locks_in(), Some(WAIT), "{fault:?}");
        assert!(fault.is_temporary(), "{fault:?}");
    }
    assert!(Fault::OwnLeftover.is_temporary());
    assert_eq!(Fault::OutOfMemory.gives_locks_in(), None);
    assert!(!Fault::OutOfMemory.is_temporary());
}

#[test]
fn an_eviction_is_not_the_restart_guard() {
    let replaced = Fault::Replaced { remaining: WAIT };
    let evicted = Fault::Evicted {
        remaining: WAIT,
        advice: None,
    };
    assert!(restarted().is_restart_guard() && replaced.is_restart_guard());
    assert!(!evicted.is_restart_guard());
}

#[test]
fn a_wait_is_rounded_up_to_seconds() {
    let message = |millis| {
        let (ago, remaining) = (Duration::ZERO, Duration::from_millis(millis));
        Fault::Restarted { ago, remaining }.to_string()
    };
    let expected =
        "grants no locks for another 35s (restart guard), because of a server start, flush or failover";
    assert_eq!([message(34_001), message(35_000)], [expected; 2]);
}

#[test]
fn a_guard_that_another_client_can_extend_gives_only_its_least_time() {
    let message = Fault::Replaced { remaining: WAIT }.to_string();
    assert!(
        message.contains("another 7s at least (restart guard)"),
        "{message}"
    );
}

#[test]
fn only_a_request_that_was_sent_may_have_executed() {
    let unsent = Fault::disconnected("refused");
    let lost = Fault::connection_lost("reset");
    let unanswered = Fault::Timeout { after: WAIT };
    assert!(unsent.is_connection_closed() && !unsent.may_have_executed());
    assert!(lost.is_connection_closed() && lost.may_have_executed());
    assert!(!unanswered.is_connection_closed() && unanswered.may_have_executed());
}

#[test]
fn kinds_keep_their_released_names() {
    assert_eq!(restarted().kind(), "restart_guard");
    assert_eq!(Fault::not_connected_yet().kind(), "not_connected");
}

#[test]
fn conflict_is_temporary_only_during_a_change_to_the_clients_nodes() {
    let ending = conflict_with(joint("a|b", "b|c"));
    assert!(ending.to_string().contains("Wait until that change is finished"));
    assert!(Fault::OtherNodes(ending).is_temporary());

    for view in [initial("a|b"), joint("a|b", "b|d")] {
        let lasting = conflict_with(view);
        assert!(lasting.to_string().contains("Configure this client"));
        assert!(!Fault::OtherNodes(lasting).is_temporary());
    }
}

#[test]
fn replica_may_become_usable_but_sentinel_may_not() {
    assert!(Unfit::Replica.is_passing());
    assert!(!Unfit::Sentinel.is_passing());
}

#[test]
fn only_lists_of_one_length_with_other_addresses_may_be_spellings() {
    let advises_same_addresses = |theirs: &[&str]| {
        let conflict = ListConflict {
            ours: vec!["a".into(), "b".into()],
            theirs: theirs.iter().map(|&address| address.into()).collect(),
            user: "somebody".into(),
            remaining: WAIT,
            agreed: None,
            unshared: Default::default(),
        };
        let text = conflict.to_string();
        assert!(text.contains("Stop all clients of one of the lists"), "{text}");
        text.contains("give all clients the same addresses")
    };
    assert!(advises_same_addresses(&["a.example", "b.example"]));
    assert!(!advises_same_addresses(&["a.example"]));
    assert!(!advises_same_addresses(&["b", "a"]));
}
