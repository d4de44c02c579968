//! Tests that a node's vote is discarded if the node is flushed or replaced before the round ends (M7).

use std::sync::Arc;
use std::time::Duration;

use quorlock::simulation::{Action, Fault};
use quorlock::{AcquireError, ExtendError, Redlock};
use tokio::time::sleep;

use crate::scripted::nodes::{Plan, ScriptedNode, at_once, ms, redlock, scripted_nodes, yes};

const TTL: Duration = ms(10_000);

/// Returns three nodes. Node 0 says yes at once, node 1 takes 50 ms for one kind of action, node 2 is out of memory.
fn nodes(action_that_takes_long: fn(&Action) -> bool) -> Vec<Arc<ScriptedNode>> {
    scripted_nodes(3, move |node, action| match node {
        1 if action_that_takes_long(&action) => Plan::Answer(ms(50), Ok(yes(action))),
        2 if !matches!(action, Action::Release { .. }) => at_once(Err(Fault::OutOfMemory)),
        _ => at_once(Ok(yes(action))),
    })
}

/// One node loses its data during the attempt: after its vote (node 0), before its vote (node 1), or without voting (node 2).
#[tokio::test(start_paused = true)]
async fn data_loss_voids_a_grant() {
    for (node, is_won) in [(None, true), (Some(0), false), (Some(1), false), (Some(2), true)] {
        let nodes = nodes(|action| matches!(action, Action::Acquire { .. }));
        let client = redlock(&nodes, Redlock::builder());
        let request = client.lock("job").ttl(TTL).watchdog(false);
        let begins_anew = async {
            sleep(ms(20)).await;
            if let Some(node) = node {
                nodes[node].begin_anew();
            }
        };
        let (outcome, ()) = tokio::join!(request.try_acquire(), begins_anew);
        match outcome {
            Ok(_) => assert!(is_won, "{node:?}"),
            Err(error) => {
                assert!(!is_won, "{node:?}: {error}");
                assert!(matches!(error, AcquireError::NoQuorum { .. }), "{error}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn data_loss_voids_a_renewal() {
    for (node, is_renewed) in [(None, true), (Some(0), false), (Some(2), true)] {
        let nodes = nodes(|action| matches!(action, Action::Extend { .. }));
        let client = redlock(&nodes, Redlock::builder());
        let request = client.lock("job").ttl(TTL).watchdog(false);
        let lease = request.try_acquire().await.unwrap();
        let deadline = lease.deadline();
        sleep(ms(100)).await;
        let begins_anew = async {
            sleep(ms(20)).await;
            if let Some(node) = node {
                nodes[node].begin_anew();
            }
        };
        let (outcome, ()) = tokio::join!(lease.extend(), begins_anew);
        match outcome {
            Ok(_) => assert!(is_renewed, "{node:?}"),
            Err(error) => {
                assert!(!is_renewed, "{node:?}: {error}");
                assert!(matches!(error, ExtendError::NoQuorum { .. }), "{error}");
                assert_eq!(lease.deadline(), deadline);
            }
        }
        // The discarded confirmation must not count later either.
        sleep(ms(500)).await;
        assert_eq!(lease.deadline() > deadline, is_renewed, "{node:?}");
    }
}
