//! Tests of clock jumps: this machine is suspended, or nodes' clocks jump forward (R4).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use quorlock::simulation::{Action, Fault, Reply};
use quorlock::{AcquireError, Lease, LeaseHandle, LossReason, Redlock, RedlockBuilder, RunError};
use tokio::time::{Instant, sleep, timeout};

use crate::scripted::nodes::{Plan, ScriptedNode, at_once, ms, redlock, scripted_nodes, yes};

const TTL: Duration = ms(3_000);
/// The TTL less 1 % and 2 ms.
const VALID: Duration = ms(2_968);

/// Simulates a suspension of this machine.
#[derive(Clone, Default)]
struct Machine(Arc<AtomicU64>);

impl Machine {
    fn builder(&self) -> RedlockBuilder {
        let slept = self.0.clone();
        Redlock::builder().suspended_time(move || ms(slept.load(SeqCst)))
    }

    fn suspend(&self, time: Duration) {
        self.0.fetch_add(time.as_millis() as u64, SeqCst);
    }
}

async fn acquire(redlock: &Redlock, watchdog: bool) -> Lease {
    let request = redlock.lock("job").ttl(TTL).watchdog(watchdog);
    request.try_acquire().await.unwrap()
}

fn obedient(nodes: usize) -> Vec<Arc<ScriptedNode>> {
    scripted_nodes(nodes, |_, action| at_once(Ok(yes(action))))
}

fn extensions(node: &ScriptedNode) -> usize {
    node.calls().iter().filter(|call| call.is_extend()).count()
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_the_machine_slept_through_is_lost() {
    for watchdog in [true, false] {
        let machine = Machine::default();
        let nodes = obedient(3);
        let lease = acquire(&redlock(&nodes, machine.builder()), watchdog).await;
        sleep(ms(500)).await;
        let before = lease.remaining();
        assert!(lease.is_held());
        machine.suspend(before);
        // The lease must count as lost immediately, before any background task has run.
        assert!(!lease.is_held());
        assert_eq!(lease.remaining(), ms(0));
        assert!(lease.deadline() <= Instant::now().into_std());
        let lost = timeout(ms(150), lease.lost())
            .await
            .expect("the loss was not reported");
        assert!(
            matches!(lost.reason, LossReason::Suspended { slept } if slept == before),
            "{lost}"
        );
        assert_eq!(extensions(&nodes[0]), 0, "the lost lease was renewed");
        lease.extend().await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn lease_surviving_suspension_renews_at_once() {
    let machine = Machine::default();
    let nodes = obedient(3);
    let lease = acquire(&redlock(&nodes, machine.builder()), true).await;
    sleep(ms(500)).await;
    let deadline = lease.deadline();
    machine.suspend(ms(2_000));
    assert_eq!(lease.deadline(), deadline - ms(2_000));
    assert!(lease.is_held());
    sleep(ms(150)).await;
    assert_eq!(extensions(&nodes[0]), 1);
    assert!(lease.remaining() > ms(2_500));
    sleep(ms(10_000)).await;
    assert!(lease.is_held());
}

#[tokio::test(start_paused = true)]
async fn suspension_before_replies_shortens_lease() {
    let machine = Machine::default();
    let asleep = machine.clone();
    let nodes = scripted_nodes(3, move |_, action| {
        if matches!(action, Action::Acquire { .. }) {
            asleep.suspend(TTL);
        }
        Plan::Answer(ms(1), Ok(yes(action)))
    });
    let error = redlock(&nodes, machine.builder())
        .lock("job")
        .ttl(TTL)
        .try_acquire();
    let error = error.await.unwrap_err();
    assert!(matches!(error, AcquireError::TooLate { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn scoped_work_does_not_go_on_after_a_suspension() {
    let machine = Machine::default();
    let redlock = redlock(&obedient(3), machine.builder());
    let asleep = machine.clone();
    let run = redlock.lock("job").ttl(TTL).run(|_| async move {
        asleep.suspend(TTL);
        sleep(Duration::MAX).await;
    });
    let error = timeout(ms(200), run).await.unwrap().unwrap_err();
    assert!(
        matches!(&error, RunError::Lost(lost) if matches!(lost.reason, LossReason::Suspended { .. })),
        "{error}"
    );
}

/// Sends a request to each node, so that the client learns the nodes' clocks from the replies.
async fn touch(redlock: &Redlock) {
    let other = redlock.lock("other").ttl(TTL).watchdog(false).try_acquire();
    let _ = other.await;
}

#[tokio::test(start_paused = true)]
async fn jump_on_a_minority_changes_nothing() {
    let nodes = obedient(5);
    let redlock = redlock(&nodes, Redlock::builder());
    let lease = acquire(&redlock, false).await;
    let deadline = lease.deadline();
    nodes[0].put_forward(ms(3_600_000));
    nodes[4].put_forward(ms(3_600_000));
    touch(&redlock).await;
    assert!(lease.is_held());
    assert_eq!(lease.deadline(), deadline);
}

#[tokio::test(start_paused = true)]
async fn jump_on_a_quorum_shortens_the_lease() {
    let nodes = obedient(5);
    let redlock = redlock(&nodes, Redlock::builder());
    let lease = acquire(&redlock, false).await;
    let deadline = lease.deadline();
    for (node, by) in [(0, 1_000), (1, 1_500), (2, 2_000)] {
        nodes[node].put_forward(ms(by));
    }
    touch(&redlock).await;
    assert_eq!(
        lease.deadline(),
        deadline - ms(1_000),
        "the two unchanged clocks, and the first of the others"
    );
    sleep(VALID - ms(1_000)).await;
    let lost = timeout(ms(1), lease.lost()).await.unwrap();
    let LossReason::ClockPutForward { nodes } = &lost.reason else {
        panic!("{lost}")
    };
    assert_eq!(nodes.len(), 3, "{lost}");
}

#[tokio::test(start_paused = true)]
async fn jump_beyond_the_deadline_ends_the_lease() {
    let nodes = scripted_nodes(3, |_, action| match action {
        Action::Extend { .. } => at_once(Err(Fault::OutOfMemory)),
        action => at_once(Ok(yes(action))),
    });
    let redlock = redlock(&nodes, Redlock::builder());
    let lease = acquire(&redlock, true).await;
    nodes[1].put_forward(TTL);
    nodes[2].put_forward(TTL);
    assert!(lease.is_held(), "no answer has shown the step yet");
    touch(&redlock).await;
    assert!(!lease.is_held());
    let lost = timeout(ms(1), lease.lost()).await.unwrap();
    assert!(
        matches!(lost.reason, LossReason::ClockPutForward { .. }),
        "{lost}"
    );
}

#[tokio::test(start_paused = true)]
async fn renewal_makes_up_for_a_jump() {
    let nodes = obedient(3);
    let redlock = redlock(&nodes, Redlock::builder());
    let lease = acquire(&redlock, true).await;
    sleep(ms(300)).await;
    nodes.iter().for_each(|node| node.put_forward(ms(1_000)));
    touch(&redlock).await;
    sleep(ms(1)).await;
    assert_eq!(extensions(&nodes[0]), 1, "at once");
    assert_eq!(lease.remaining(), VALID - ms(1));
    // The jump is subtracted from the deadline only once.
    sleep(ms(20_000)).await;
    assert!(lease.is_held());
}

/// A node that confirms an extension has the key, whatever its clock did before.
#[tokio::test(start_paused = true)]
async fn extension_after_a_jump_counts() {
    let nodes = obedient(3);
    let redlock = redlock(&nodes, Redlock::builder());
    let lease = acquire(&redlock, false).await;
    sleep(ms(100)).await;
    nodes.iter().for_each(|node| node.put_forward(ms(1_000)));
    let left = lease.extend().await.unwrap();
    // The client learns of the jump only from the replies, so it must assume that the jump came after this extension.
    assert!(left >= VALID - ms(1_000), "{left:?}");
    assert_eq!(lease.extend().await.unwrap(), VALID);
    let _ = Reply::Extended;
}

/// A jump after the node has extended the key makes the key expire earlier.
#[tokio::test(start_paused = true)]
async fn jump_during_an_extension_shortens_it() {
    let nodes = scripted_nodes(3, |_, action| match action {
        Action::Extend { .. } => Plan::Answer(ms(100), Ok(Reply::Extended)),
        action => at_once(Ok(yes(action))),
    });
    let redlock = redlock(&nodes, Redlock::builder());
    let lease = acquire(&redlock, false).await;
    sleep(ms(1_500)).await;
    let step = async {
        sleep(ms(50)).await;
        nodes.iter().for_each(|node| node.put_forward(ms(1_000)));
    };
    let (left, ()) = tokio::join!(lease.extend(), step);
    assert_eq!(left.unwrap(), VALID - ms(100) - ms(1_000));
}

/// Returns nodes whose clocks jump forward by `by` before they grant the lock. Their replies to the acquire reveal the jump.
fn ahead_before_they_grant(by: Duration) -> Vec<Arc<ScriptedNode>> {
    (0..3)
        .map(|number| {
            Arc::new_cyclic(|this: &Weak<ScriptedNode>| {
                let (this, mut by, mut held) = (this.clone(), by, false);
                ScriptedNode::with_script(number, move |action| {
                    if let (Action::Acquire { .. }, Some(this)) = (action, this.upgrade()) {
                        this.put_forward(std::mem::take(&mut by));
                    }
                    at_once(Ok(match action {
                        Action::Acquire { .. } if std::mem::replace(&mut held, true) => Reply::Held {
                            remaining: None,
                            holder: None,
                        },
                        Action::Release { .. } => {
                            held = false;
                            Reply::Released { notified: false }
                        }
                        action => yes(action),
                    }))
                })
            })
        })
        .collect()
}

/// The client cannot know whether the jump came before or after the grant, so it assumes the worse case: after.
#[tokio::test(start_paused = true)]
async fn jump_during_the_acquire_advances_the_renewal() {
    let redlock = redlock(&ahead_before_they_grant(ms(2_500)), Redlock::builder());
    let lease = acquire(&redlock, true).await;
    sleep(ms(20_000)).await;
    assert!(lease.is_held());
}

/// The client sent no request for a day, and the nodes' clocks were changed during that time.
#[tokio::test(start_paused = true)]
async fn old_jump_does_not_fail_an_acquire() {
    let redlock = redlock(&ahead_before_they_grant(ms(60_000)), Redlock::builder());
    let lease = acquire(&redlock, false).await;
    assert!(lease.remaining() > ms(2_900), "{lease:?}");
}

/// A clock that runs too fast is a little further ahead at each answer.
#[tokio::test(start_paused = true)]
async fn small_jumps_trigger_no_extra_renewals() {
    let nodes = obedient(3);
    let redlock = redlock(&nodes, Redlock::builder());
    let lease = acquire(&redlock, true).await;
    for _ in 0..50 {
        nodes.iter().for_each(|node| node.put_forward(ms(5)));
        touch(&redlock).await;
        sleep(ms(10)).await;
    }
    assert_eq!(extensions(&nodes[0]), 0, "after a sixth of the TTL");
    // Each jump shortens the lease, and the next renewal makes up for it.
    sleep(ms(251)).await;
    assert_eq!(extensions(&nodes[0]), 1, "a quarter of a second before its time");
    assert!(lease.remaining() > ms(2_900), "{lease:?}");
}

/// The machine is suspended beyond the deadline at the moment at which a renewal is confirmed.
#[tokio::test(start_paused = true)]
async fn lease_seen_as_expired_is_not_revived() {
    let slept = Arc::new(AtomicU64::new(0));
    // Counts the readings of the clock since the extension was sent.
    let looks = Arc::new(AtomicU64::new(u64::MAX / 2));
    let seen = Arc::new(AtomicBool::new(true));
    let watched = Arc::new(OnceLock::<LeaseHandle>::new());
    let (time, look, held, lease) = (slept.clone(), looks.clone(), seen.clone(), watched.clone());
    let machine = Redlock::builder().suspended_time(move || {
        if look.fetch_add(1, SeqCst) == 1 {
            time.fetch_add(2_000, SeqCst);
            held.store(lease.get().unwrap().is_held(), SeqCst);
        }
        ms(time.load(SeqCst))
    });
    let nodes = scripted_nodes(3, move |node, action| {
        if node == 2 && matches!(action, Action::Extend { .. }) {
            looks.store(0, SeqCst);
        }
        at_once(Ok(yes(action)))
    });
    let lease = acquire(&redlock(&nodes, machine), false).await;
    watched.set(lease.handle()).ok().unwrap();
    // Between two checks for a suspension, which read the clock, too.
    sleep(ms(1_550)).await;
    let outcome = lease.extend().await;
    assert!(
        !seen.load(SeqCst),
        "the lease had not ended during the suspension"
    );
    assert!(outcome.is_err() && !lease.is_held(), "{outcome:?}, {lease:?}");
}

/// The third node has the key as well, although the attempt did not wait for its answer.
#[tokio::test(start_paused = true)]
async fn late_grant_makes_up_for_a_jump_on_one_node() {
    let nodes = scripted_nodes(3, |node, action| {
        Plan::Answer(ms(if node == 2 { 10 } else { 1 }), Ok(yes(action)))
    });
    let redlock = redlock(&nodes, Redlock::builder());
    let lease = acquire(&redlock, false).await;
    sleep(ms(50)).await;
    let deadline = lease.deadline();
    nodes[0].put_forward(ms(1_000));
    touch(&redlock).await;
    assert_eq!(lease.deadline(), deadline, "the two others keep it");
}
