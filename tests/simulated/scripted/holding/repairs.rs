//! Tests of repairs: a node that has lost the key of a held lease gets it again, but a lost lease is never revived (E4).

use std::sync::Arc;
use std::time::Duration;

use quorlock::simulation::{Action, Fault, Reply};
use quorlock::{ExtendError, Lease, Redlock, ReleaseOutcome};
use tokio::time::sleep;

use crate::scripted::nodes::{Plan, ScriptedNode, Server, at_once, ms, redlock, scripted_nodes, yes};
use crate::scripted::runs::one_in;

const TTL: std::time::Duration = ms(3_000);

async fn acquire(redlock: &Redlock, fencing: bool) -> Lease {
    let request = redlock.lock("job").ttl(TTL).fencing(fencing);
    let lease = request.try_acquire().await.unwrap();
    // Wait until the slow nodes have the key, too.
    sleep(ms(100)).await;
    lease
}

fn keys(servers: &[Arc<Server>]) -> Vec<usize> {
    servers.iter().map(|server| server.keys()).collect()
}

fn repairs(scripted_nodes: &[Arc<ScriptedNode>]) -> Vec<usize> {
    let repairs = |scripted_node: &Arc<ScriptedNode>| {
        scripted_node
            .calls()
            .iter()
            .filter(|call| call.is_repair())
            .count()
    };
    scripted_nodes.iter().map(repairs).collect()
}

#[tokio::test(start_paused = true)]
async fn renewals_repair_nodes_flushed_in_turn() {
    for fencing in [true, false] {
        let servers = Server::several(5, ms(1));
        let redlock = redlock(&servers, Redlock::builder());
        let lease = acquire(&redlock, fencing).await;
        let token = lease.fencing_token();
        assert_eq!(token.is_some(), fencing);
        for round in 0..10 {
            let loser = &servers[round % 5];
            loser.forget();
            assert_eq!(keys(&servers).iter().sum::<usize>(), 4);
            sleep(TTL / 2).await;
            assert_eq!(keys(&servers), [1; 5]);
            assert!(token.is_none_or(|token| loser.counter("quorlock:job").unwrap() >= token));
        }
        assert!(lease.is_held());
        assert_eq!(servers.iter().map(|server| server.repaired()).sum::<usize>(), 10);
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        redlock.shutdown_within(Duration::MAX).await;
        assert_eq!(keys(&servers), [0; 5]);
        let next = acquire(
            &crate::scripted::nodes::redlock(&servers, Redlock::builder()),
            fencing,
        )
        .await;
        assert_eq!(next.fencing_token() > token, fencing);
    }
}

#[tokio::test(start_paused = true)]
async fn manual_extension_repairs_a_node() {
    let servers = Server::several(5, ms(1));
    let redlock = redlock(&servers, Redlock::builder().watchdog(false));
    let lease = acquire(&redlock, true).await;
    servers[0].forget();
    servers[1].forget();
    lease.extend().await.unwrap();
    sleep(ms(10)).await;
    assert_eq!(keys(&servers), [1; 5]);
}

/// Two nodes have the key, two fail, and one has lost it. An operator may have broken the lock, so no key is set again.
#[tokio::test(start_paused = true)]
async fn no_repair_without_a_quorum() {
    let nodes = scripted_nodes(5, |node, action| match (action, node) {
        (Action::Extend { .. }, 0 | 1) => at_once(Ok(Reply::Extended)),
        (Action::Extend { .. }, 2) => at_once(Ok(Reply::Missing)),
        (Action::Extend { .. }, _) => at_once(Err(Fault::OutOfMemory)),
        (action, _) => at_once(Ok(yes(action))),
    });
    let lease = acquire(&redlock(&nodes, Redlock::builder().watchdog(false)), true).await;
    for _ in 0..3 {
        let error = lease.extend().await.unwrap_err();
        assert!(matches!(error, ExtendError::NoQuorum { .. }), "{error}");
        sleep(ms(400)).await;
    }
    assert_eq!(repairs(&nodes), [0; 5]);
}

#[tokio::test(start_paused = true)]
async fn only_nodes_that_reply_missing_are_repaired() {
    let nodes = scripted_nodes(5, |node, action| match (action, node) {
        (Action::Extend { .. }, 3) => Plan::Answer(ms(200), Ok(Reply::Missing)),
        (Action::Extend { .. }, 4) => Plan::Answer(ms(200), Ok(Reply::Foreign)),
        (action, _) => at_once(Ok(yes(action))),
    });
    let lease = acquire(&redlock(&nodes, Redlock::builder().watchdog(false)), true).await;
    lease.extend().await.unwrap();
    sleep(ms(1_000)).await;
    assert_eq!(repairs(&nodes), [0, 0, 0, 1, 0]);
}

/// A repair may be in flight when the lease ends.
#[tokio::test(start_paused = true)]
async fn repair_racing_with_the_release_is_deleted() {
    let mut is_chosen = one_in(3, 1);
    for dropped in [false, true] {
        let mut repairs_in_flight = 0;
        for after in (0..120).filter(|_| is_chosen()) {
            let servers = Server::several(5, ms(20));
            let redlock = redlock(&servers, Redlock::builder().watchdog(false));
            let lease = acquire(&redlock, true).await;
            servers[2].forget();
            let extending = lease.handle();
            tokio::spawn(async move { extending.extend().await });
            sleep(ms(after)).await;
            let repaired_before = servers[2].repaired();
            if dropped {
                drop(lease);
            } else {
                let _ = lease.release().await;
            }
            redlock.shutdown_within(Duration::MAX).await;
            sleep(ms(100)).await;
            assert_eq!(keys(&servers), [0; 5], "ended after {after} ms");
            repairs_in_flight += servers[2].repaired() - repaired_before;
        }
        assert!(
            repairs_in_flight > 0,
            "no repair has set its key after the lease's end"
        );
    }
}

/// The node was unreachable during the acquire. The reply to the repair is lost, so the node may have the key.
#[tokio::test(start_paused = true)]
async fn unanswered_repair_is_cleaned_up() {
    let nodes = scripted_nodes(3, |node, action| match (action, node) {
        (Action::Acquire { .. }, 2) => at_once(Err(Fault::Disconnected {
            reason: "away".into(),
        })),
        (Action::Extend { .. }, 2) => at_once(Ok(Reply::Missing)),
        (Action::Heal { .. }, 2) => Plan::Never,
        (Action::Release { .. }, 2) => at_once(Ok(Reply::Missing)),
        (action, _) => at_once(Ok(yes(action))),
    });
    let redlock = redlock(&nodes, Redlock::builder().watchdog(false));
    let lease = acquire(&redlock, true).await;
    lease.extend().await.unwrap();
    sleep(ms(1)).await;
    assert_eq!(repairs(&nodes), [0, 0, 1]);
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    redlock.shutdown_within(Duration::MAX).await;
    // The reply "missing" to a deletion is final only once the repair can no longer arrive.
    let releases = nodes[2].calls().iter().filter(|call| call.is_release()).count();
    assert!(releases >= 2, "asked {releases} times");
}

#[tokio::test(start_paused = true)]
async fn a_key_of_another_client_is_not_overwritten() {
    let servers = Server::several(5, ms(1));
    let redlock = redlock(&servers, Redlock::builder().watchdog(false));
    let lease = acquire(&redlock, true).await;
    servers[0].forget();
    let other = servers[0].clone();
    let theirs = crate::scripted::nodes::redlock(&[other], Redlock::builder().watchdog(false));
    let foreign = theirs.lock("job").ttl(TTL).try_acquire().await.unwrap();
    lease.extend().await.unwrap();
    sleep(ms(10)).await;
    assert_eq!(servers[0].repaired(), 0);
    assert!(foreign.extend().await.is_ok());
}

/// When the lease is over, nothing waits for a node that has not answered an extension.
#[tokio::test(start_paused = true)]
async fn ended_lease_leaves_no_tasks() {
    let nodes = scripted_nodes(3, |node, action| match (action, node) {
        (Action::Extend { .. }, 2) => Plan::Never,
        (action, _) => at_once(Ok(yes(action))),
    });
    let builder = Redlock::builder().ttl(ms(3_600_000)).guard_window(ms(3_600_000));
    let redlock = redlock(&nodes, builder.watchdog(false));
    let lease = redlock.lock("job").try_acquire().await.unwrap();
    lease.extend().await.unwrap();
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    drop(redlock);
    sleep(ms(1_000)).await;
    assert!(nodes.iter().all(|node| Arc::strong_count(node) == 1));
}

#[tokio::test(start_paused = true)]
async fn renewals_that_a_node_answers_late_leave_no_tasks() {
    let servers = [1, 1, 5].map(|latency| Server::new(latency as usize, move || ms(latency)));
    let redlock = redlock(&servers, Redlock::builder());
    let lease = redlock.lock("r").watchdog(false).acquire().await.unwrap();
    let tasks = async || {
        sleep(ms(100)).await;
        tokio::runtime::Handle::current().metrics().num_alive_tasks()
    };
    let before = tasks().await;
    lease.extend().await.unwrap();
    assert_eq!(tasks().await, before);
}
