//! Proposers that are killed, that compete, or that lack nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use quorlock::change::{AgreedView, ChangeError};
use tokio::time::{Instant, sleep};

use super::{NEW, Network, OLD, TTL, addresses, builder, carry_out};
use crate::scripted::nodes::ms;
use crate::scripted::runs::{one_in, seeds};

/// Runs a change to the new nodes with a limit on the number of its requests. Returns whether the change completed.
async fn killed_after(requests: i64, network: Network) -> bool {
    network.faults.requests_left.store(requests, SeqCst);
    network.change(&NEW).await.is_ok() && network.faults.requests_left.load(SeqCst) >= 0
}

fn assert_one_view_of_each_version(mut views: Vec<Arc<AgreedView>>) {
    views.sort_by_key(|view| view.version());
    views.dedup();
    assert!(
        views.is_sorted_by(|one, next| one.version() < next.version()),
        "{views:#?}"
    );
}

/// The second proposer cannot reach the node that the first proposer contacts first.
#[tokio::test(start_paused = true)]
async fn a_change_that_is_killed_at_any_request_is_finished_or_undone() {
    let mut is_chosen = one_in(13, 4);
    for undoes in [false, true] {
        for requests in (0..).filter(|_| is_chosen()) {
            let network = Network::new();
            let lease = network.follower().lock("r").acquire().await.unwrap();
            if killed_after(requests, network.without(&[])).await {
                assert!(requests > 50);
                break;
            }
            let (before, second) = (network.views(), network.without(&[0]));
            let (view, expected) = match undoes {
                false => (second.change(&NEW).await.unwrap(), NEW),
                true => match second.proposer().undo().await {
                    Ok(view) if before.iter().any(|view| view.version() == 2) => (view, NEW),
                    Ok(view) => (view, OLD),
                    Err(ChangeError::OtherChange(view)) => (view, NEW),
                    Err(error) => panic!("after {requests}: {error}"),
                },
            };
            assert_eq!(
                (view.members(), view.target()),
                (addresses(&expected), None),
                "after {requests}"
            );
            assert_one_view_of_each_version([before, network.views()].concat());
            lease.extend().await.unwrap();
            assert!(network.follower().lock("r").try_acquire().await.is_err());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_concurrent_changes_wins() {
    for seed in seeds(40, 200, 200) {
        let network = Network::new();
        let (one, other) = (network.without(&[0]), network.without(&[2]));
        let later = async {
            sleep(ms(seed % 20)).await;
            other.begin(&[0, 1, 4]).await
        };
        match tokio::join!(one.begin(&[1, 2, 3]), later) {
            (Ok(won), Err(ChangeError::OtherChange(told)))
            | (Err(ChangeError::OtherChange(told)), Ok(won)) => assert_eq!(won, told),
            outcomes => panic!("seed {seed}: {outcomes:?}"),
        }
        assert_one_view_of_each_version(network.views());
    }
}

#[tokio::test(start_paused = true)]
async fn finish_needs_both_lists_and_undo_only_old() {
    for cut_off in [[0, 1], [3, 4]] {
        let network = Network::new();
        assert!(network.without(&cut_off).begin(&NEW).await.is_err() && network.views().is_empty());
        let partition = async {
            sleep(TTL / 2).await;
            network.cut_off(&cut_off);
        };
        let (refused, ()) = tokio::join!(network.change(&NEW), partition);
        assert!(
            matches!(refused, Err(ChangeError::NoQuorum { .. })),
            "{refused:?}"
        );
        assert_eq!(
            network.without(&NEW).proposer().undo().await.unwrap().members(),
            addresses(&OLD)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn emptied_members_need_force_to_end_change() {
    let network = Network::new();
    network.begin(&NEW).await.unwrap();
    network.servers[..2].iter().for_each(|server| server.begin_anew());
    sleep(2 * TTL).await;
    assert!(matches!(
        network.proposer().undo().await,
        Err(ChangeError::NoQuorum { .. })
    ));
    assert_eq!(
        network.proposer().force(true).finish().await.unwrap().members(),
        addresses(&NEW)
    );
}

#[tokio::test(start_paused = true)]
async fn forced_change_waits_for_old_leases() {
    for lost in [&OLD[..2], &OLD] {
        let network = Network::new();
        let lease = network.follower().lock("r").acquire().await.unwrap();
        network.cut_off(lost);
        carry_out(network.proposer().force(true), &NEW).await.unwrap();
        let next = network.client(&NEW).lock("r").try_acquire().await.unwrap();
        assert!(!lease.is_held() && next.fencing_token() > lease.fencing_token());
    }
}

#[tokio::test(start_paused = true)]
async fn change_waits_for_guard_of_new_nodes() {
    let network = Network::new();
    network.servers[3].begin_anew();
    let started = Instant::now();
    network.begin(&[1, 2, 3]).await.unwrap();
    assert!(started.elapsed() > TTL);
}

#[tokio::test(start_paused = true)]
async fn finish_is_refused_if_tokens_are_far_ahead() {
    let network = Network::new();
    let now = network.nodes()[0].clock().unwrap();
    network.servers[1].set_counter("quorlock:r", now + 60_000_000);
    // No token was issued from a counter that only one node has.
    network.servers[0].set_counter("quorlock:r", now + 86_400_000_000);
    assert!(matches!(
        network.change(&NEW).await,
        Err(ChangeError::ClocksBehind { .. })
    ));
    sleep(ms(60_000)).await;
    network.change(&NEW).await.unwrap();
}

/// A counter that follows the clock is at its node's present time.
#[tokio::test(start_paused = true)]
async fn finish_tolerates_clock_lead_covered_by_wait() {
    for (ahead, finishes) in [(ms(0), true), (ms(900), true), (TTL, true), (2 * TTL, false)] {
        let network = Network::new();
        let clock = || network.nodes()[3].clock().unwrap();
        let token = clock() + ahead.as_micros() as u64;
        OLD.iter()
            .for_each(|server| network.servers[*server].set_counter("quorlock:r", token));
        match network.change(&NEW).await {
            Ok(_) if finishes => {
                let lease = network.client(&NEW).lock("r").acquire().await.unwrap();
                let next = lease.fencing_token().unwrap().get();
                assert!(token < next && next <= clock() + 1_000_000, "{ahead:?}");
            }
            Err(ChangeError::ClocksBehind { .. }) if !finishes => {}
            other => panic!("{ahead:?}: {other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn counters_rising_during_transfer_allow_finish() {
    let network = Network::new();
    *network.faults.page_time.lock().unwrap() = ms(500);
    let grants = async {
        loop {
            let now = network.nodes()[0].clock().unwrap();
            for server in &network.servers[..3] {
                (0..30).for_each(|lock| server.set_counter(&format!("quorlock:{lock}"), now));
            }
            sleep(ms(500)).await;
        }
    };
    tokio::select! {
        changed = network.change(&NEW) => drop(changed.unwrap()),
        () = grants => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_of_another_set_is_not_added() {
    let network = Network::new();
    network.change(&[0, 1]).await.unwrap();
    let other = builder()
        .custom_proposer(addresses(&NEW), Arc::new(network.nodes()))
        .unwrap();
    carry_out(other.pin(true), &NEW).await.unwrap();
    for is_forced in [false, true] {
        assert!(matches!(
            carry_out(network.proposer().force(is_forced), &[0, 1, 3]).await,
            Err(ChangeError::OtherSet { .. })
        ));
    }
}

#[tokio::test(start_paused = true)]
async fn force_keeps_members_proposer_may_not_contact() {
    let network = Network::new();
    network.change(&NEW).await.unwrap();
    let known = Arc::new(network.nodes()[..3].to_vec());
    let outdated = builder().custom_proposer(addresses(&OLD), known).unwrap();
    let error = carry_out(outdated.force(true), &OLD).await.unwrap_err();
    assert!(error.to_string().contains("unknown to this client"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn finish_racing_begin_returns_no_joint_view() {
    for delay in 0..40 {
        let network = Network::new();
        let finish = async {
            sleep(ms(delay)).await;
            network.proposer().finish().await
        };
        let (_, finished) = tokio::join!(network.begin(&NEW), finish);
        assert_eq!(finished.ok().and_then(|view| view.target()), None);
    }
}
