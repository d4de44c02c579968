//! A lease with keys on only three of five nodes outlives the failure of such a node, but not a `break` (E4).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorlock::simulation::{Action, Fault, Reply};
use quorlock::{ExtendError, Lease, LossReason, Redlock};
use tokio::time::{Instant, sleep};

use crate::scripted::nodes::{Plan, ScriptedNode, at_once, ms, redlock, scripted_nodes, yes};

const TTL: Duration = ms(3_000);

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    HasKey,
    Empty,
    RefusesRepairs,
    Foreign,
    Unchecked,
    Dead,
    Hung,
}
use State::{Dead, Empty, Foreign, HasKey, Hung, RefusesRepairs, Unchecked};

/// Nodes that publish nothing. The first three grant a lock, and each replies later than the one before it.
struct Five {
    states: Arc<Mutex<[State; 5]>>,
    nodes: Vec<Arc<ScriptedNode>>,
    client: Redlock,
}

impl Five {
    fn new() -> Five {
        let states = Arc::new(Mutex::new([HasKey, HasKey, HasKey, Empty, Empty]));
        let shared = states.clone();
        let nodes = scripted_nodes(5, move |node, action| {
            let state = &mut shared.lock().unwrap()[node];
            let answer = match (*state, action) {
                (Hung, _) => return Plan::Never,
                (Dead, _) => {
                    return at_once(Err(Fault::Disconnected {
                        reason: "dead".into(),
                    }));
                }
                (HasKey, _) => Ok(yes(action)),
                (_, Action::Acquire { .. }) | (RefusesRepairs, Action::Heal { .. }) => {
                    Err(Fault::OutOfMemory)
                }
                (Empty, Action::Heal { .. }) => {
                    *state = HasKey;
                    Ok(yes(action))
                }
                (Empty | RefusesRepairs, _) => Ok(Reply::Missing),
                (Foreign, _) => Ok(Reply::Foreign),
                (Unchecked, _) => Ok(Reply::Unchecked),
            };
            Plan::Answer(ms(10 + 2 * node as u64), answer)
        });
        let client = redlock(&nodes, Redlock::builder().ttl(TTL));
        Five {
            states,
            nodes,
            client,
        }
    }

    async fn with_lease() -> (Five, Lease) {
        let five = Five::new();
        let lease = five.client.lock("job").try_acquire().await.unwrap();
        (five, lease)
    }

    fn set(&self, states: [State; 5]) {
        *self.states.lock().unwrap() = states;
    }

    fn repairs(&self) -> usize {
        let calls = self.nodes.iter().flat_map(|node| node.calls());
        calls.filter(|call| call.is_repair()).count()
    }

    async fn assert_lost_without_repair(&self, lease: &Lease) {
        sleep(lease.remaining()).await;
        assert_eq!((lease.is_held(), self.repairs()), (false, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn lease_outlives_a_minority_of_the_nodes() {
    for [first, second] in [[Dead, HasKey], [Hung, HasKey], [Dead, Dead], [Dead, Hung]] {
        let (five, lease) = Five::with_lease().await;
        five.set([first, second, HasKey, Empty, Empty]);
        lease.extend().await.unwrap();
        sleep(3 * TTL).await;
        assert_eq!(
            (lease.is_held(), five.repairs()),
            (true, 2),
            "{first:?}, {second:?}"
        );
    }
}

/// With the request timeout of the longer TTL, the hung node would use up the lease (E9).
#[tokio::test(start_paused = true)]
async fn lease_is_lengthened_although_one_of_its_three_nodes_hangs() {
    let five = Five::new();
    let request = five.client.lock("job").ttl(ms(2_000)).watchdog(false);
    let lease = request.try_acquire().await.unwrap();
    five.set([Hung, HasKey, HasKey, Empty, Empty]);
    let began = Instant::now();
    assert!(lease.extend_with_ttl(ms(30_000)).await.unwrap() > ms(29_000));
    assert!(began.elapsed() < ms(300), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn denial_forbids_repairs_at_later_renewals_too() {
    for denial in [Empty, Foreign] {
        let (five, lease) = Five::with_lease().await;
        five.set([HasKey, HasKey, denial, Empty, Dead]);
        assert!(matches!(lease.extend().await, Err(ExtendError::NoQuorum { .. })));
        five.set([HasKey, HasKey, Dead, Empty, Empty]);
        five.assert_lost_without_repair(&lease).await;
    }
}

#[tokio::test(start_paused = true)]
async fn foreign_and_unchecked_keys_do_not_count() {
    for other in [Foreign, Unchecked] {
        let (five, lease) = Five::with_lease().await;
        five.set([HasKey, Dead, Dead, Empty, other]);
        five.assert_lost_without_repair(&lease).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reply_of_a_flushed_node_does_not_count() {
    for flushed in [0, 3] {
        let (five, lease) = Five::with_lease().await;
        five.set([HasKey, Dead, Dead, Empty, Empty]);
        let flush = async {
            // During the extension that precedes the repairs.
            sleep(ms(25)).await;
            five.nodes[flushed].begin_anew();
        };
        assert!(tokio::join!(lease.extend(), flush).0.is_err());
        assert_eq!(five.repairs(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn three_missing_keys_end_the_lease_at_once() {
    let (five, lease) = Five::with_lease().await;
    five.set([HasKey, HasKey, Empty, Empty, Empty]);
    let error = lease.extend().await.unwrap_err();
    assert!(matches!(error, ExtendError::Lost(lost) if matches!(lost.reason, LossReason::Gone(_))));
    assert_eq!(five.repairs(), 0);
}

#[tokio::test(start_paused = true)]
async fn failed_repairs_are_sent_once_and_move_no_deadline() {
    let (five, lease) = Five::with_lease().await;
    let deadline = Instant::now() + lease.remaining();
    five.set([HasKey, HasKey, Dead, RefusesRepairs, RefusesRepairs]);
    assert!(matches!(lease.extend().await, Err(ExtendError::NoQuorum { .. })));
    assert_eq!(five.repairs(), 2);
    assert_eq!(Instant::now() + lease.remaining(), deadline);
}

#[tokio::test(start_paused = true)]
async fn round_that_lasts_until_the_deadline_repairs_nothing() {
    let five = Five::new();
    let lease = five.client.lock("job").watchdog(false).await.unwrap();
    sleep(lease.remaining() - ms(100)).await;
    five.set([HasKey, HasKey, Hung, Empty, Empty]);
    assert!(lease.extend().await.is_err());
    five.assert_lost_without_repair(&lease).await;
}

#[tokio::test(start_paused = true)]
async fn attached_lease_repairs_only_after_a_quorum() {
    let (five, lease) = Five::with_lease().await;
    five.set([HasKey, HasKey, HasKey, Dead, Dead]);
    let lease = five
        .client
        .attach(&lease.try_detach().unwrap().unwrap())
        .await
        .unwrap();
    five.set([HasKey, HasKey, Dead, Empty, Empty]);
    five.assert_lost_without_repair(&lease).await;
}

#[tokio::test(start_paused = true)]
async fn break_during_the_wait_for_a_hung_node_lasts() {
    let (five, lease) = Five::with_lease().await;
    five.set([HasKey, HasKey, Hung, Empty, Empty]);
    let operator = async {
        sleep(ms(100)).await;
        five.set([Empty, Empty, Hung, Empty, Empty]);
    };
    assert!(tokio::join!(lease.extend(), operator).0.is_err());
    five.assert_lost_without_repair(&lease).await;
}
