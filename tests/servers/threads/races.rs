//! Steps that another thread can interrupt. The simulator has one thread, so it switches tasks only at an `await`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use common::{PATIENCE, all_up, eventually, is_thorough, route, tell, unguarded};
use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, poll};
use quorlock::simulation::{Action, Fault, Node, Reply, Request};
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{AcquireError, AttachError, ExtendError, Occurrence, Redlock, ReleaseOutcome, RunError};
use tokio::sync::Notify;
use tokio::task::yield_now;

/// Longer than any test, so that no expiry hides a leftover key or a missed release.
const TTL: Duration = Duration::from_secs(600);
/// How long a thread stands still between two steps. On a slower machine, a test proves less, but still passes.
const STALL: Duration = Duration::from_millis(500);

/// Returns a new resource for each round. A slow machine plays fewer rounds.
fn rounds() -> impl Iterator<Item = String> {
    let time = Duration::from_secs(if is_thorough() { 10 } else { 2 });
    let began = Instant::now();
    (0..)
        .take_while(move |round| *round == 0 || began.elapsed() < time)
        .inspect(|round| println!("round {round}"))
        .map(|round| format!("job-{round}"))
}

/// Spawns a task that first spins for a random time, so that the rounds meet at different steps.
fn racer<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> impl Future<Output = T> {
    let task = tokio::spawn(async {
        let start = Instant::now() + Duration::from_micros(fastrand::u64(..300));
        while Instant::now() < start {
            std::hint::spin_loop();
        }
        work.await
    });
    task.map(Result::unwrap)
}

async fn connect(testbed: &Testbed) -> Redlock {
    let redlock = unguarded(testbed.urls()).ttl(TTL).connect().await.unwrap();
    all_up(&redlock).await;
    redlock
}

async fn start(nodes: usize) -> (Testbed, Redlock) {
    let testbed = route::plain(Testbed::builder().nodes(nodes)).await;
    let redlock = connect(&testbed).await;
    (testbed, redlock)
}

async fn has_key(node: &TestNode, name: &str) -> bool {
    tell(node, &["EXISTS", &format!("quorlock:{name}")])
        .await
        .as_int()
        == Some(1)
}

async fn until_deleted(testbed: &Testbed, name: &str) {
    for node in testbed.nodes() {
        eventually("the key is deleted", async || !has_key(node, name).await).await;
    }
}

/// Returns whether an attempt has won. It may lose only to a rival.
fn has_won<T>(outcome: &Result<T, AcquireError>) -> bool {
    match outcome {
        Ok(_) => true,
        Err(AcquireError::Held { .. } | AcquireError::Undecided { .. }) => false,
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_of_two_locks_and_a_multi_lock_wins() {
    let (_testbed, redlock) = start(3).await;
    for name in rounds() {
        let (first, second, multi) = tokio::join!(
            racer(redlock.lock(&name).try_acquire()),
            racer(redlock.lock(&name).try_acquire()),
            racer(redlock.lock_all([format!("{name}-b"), name]).try_acquire()),
        );
        let winners = u8::from(has_won(&first)) + u8::from(has_won(&second)) + u8::from(has_won(&multi));
        assert_eq!(winners, 1, "{first:?}, {second:?}, {multi:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_multi_lock_wins_among_full_batches_of_single_locks() {
    let (testbed, redlock) = start(3).await;
    let rival = connect(&testbed).await;
    for name in rounds() {
        let names = || (0..8).map(|part| format!("{name}-part-{part}"));
        let singles = (0..200).map(|single| redlock.lock(format!("{name}-{single}")).forever().acquire());
        let (singles, ours, theirs) = tokio::join!(
            racer(join_all(singles)),
            racer(redlock.lock_all(names()).try_acquire()),
            racer(rival.lock_all(names()).try_acquire()),
        );
        assert_ne!(has_won(&ours), has_won(&theirs), "{ours:?}, {theirs:?}");
        join_all(singles.into_iter().map(|lease| lease.unwrap().release())).await;
    }
}

/// Two clients, so that the lock passes through the local queues and through parked requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn writers_readers_and_cancelled_waiters_take_turns() {
    let (testbed, redlock) = start(3).await;
    let clients = [redlock, connect(&testbed).await];
    let data = Arc::new(tokio::sync::RwLock::new(None));
    for _ in rounds() {
        let tasks = (0..10).map(|task| {
            let request = clients[task % 2].lock("job").within(PATIENCE);
            let data = data.clone();
            racer(async move {
                if task < 2 {
                    let limit = Duration::from_millis(fastrand::u64(..10));
                    drop(tokio::time::timeout(limit, request.acquire()).await);
                } else if task < 4 {
                    let _lease = request.shared().await.unwrap();
                    let _reading = data.try_read().expect("no writer holds the lock");
                    yield_now().await;
                } else {
                    let lease = request.await.unwrap();
                    let mut last_token = data.try_write().expect("nobody else holds the lock");
                    assert!(lease.fencing_token() > *last_token);
                    *last_token = lease.fencing_token();
                    lease.extend().await.unwrap();
                    drop(last_token);
                    if fastrand::bool() {
                        assert_eq!(lease.release().await, ReleaseOutcome::Released);
                    }
                }
            })
        });
        join_all(tasks).await;
    }
    until_deleted(&testbed, "job").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn each_permit_has_one_holder() {
    let (testbed, redlock) = start(3).await;
    let holders = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    for name in rounds() {
        let tasks = (0..5).map(|_| {
            let holders = holders.clone();
            let request = redlock.semaphore(&name, 2).within(PATIENCE);
            racer(async move {
                let lease = request.await.unwrap();
                let holders = &holders[lease.permit().unwrap()];
                assert_eq!(holders.fetch_add(1, SeqCst), 0);
                lease.extend().await.unwrap();
                holders.fetch_sub(1, SeqCst);
            })
        });
        join_all(tasks).await;
        until_deleted(&testbed, &name).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn tasks_of_a_scope_share_one_lease_while_its_last_owner_leaves() {
    let (testbed, redlock) = start(3).await;
    let scope = redlock.scope();
    for name in rounds() {
        let acquire = || racer(scope.lock(&name).within(PATIENCE).acquire()).map(Result::unwrap);
        let outer = acquire().await;
        let (_, first, second) = tokio::join!(racer(outer.release()), acquire(), acquire());
        assert_eq!(first.owner(), second.owner());
        first.extend().await.unwrap();
        let outcomes = join_all([racer(first.release()), racer(second.release())]).await;
        assert!(outcomes.contains(&ReleaseOutcome::Released), "{outcomes:?}");
        assert!(outcomes.contains(&ReleaseOutcome::StillHeld), "{outcomes:?}");
        until_deleted(&testbed, &name).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn work_for_an_occurrence_runs_once() {
    let (_testbed, redlock) = start(3).await;
    for name in rounds() {
        let runs = Arc::new(AtomicUsize::new(0));
        let tasks = (0..3).map(|_| {
            let runs = runs.clone();
            let work = async move |_| Ok::<_, RunError>(runs.fetch_add(1, SeqCst));
            let occurrence = Occurrence::named(&name, TTL).unwrap();
            racer(redlock.lock("job").within(PATIENCE).run_once(occurrence, work)).map(Result::unwrap)
        });
        join_all(tasks).await;
        assert_eq!(runs.load(SeqCst), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_renewal_attach_or_repair_outlasts_a_release() {
    let (testbed, redlock) = start(3).await;
    for name in rounds() {
        let detached = redlock.lock(&name).await.unwrap().try_detach().unwrap().unwrap();
        let lease = redlock.attach(&detached).await.unwrap();
        tell(&testbed.nodes()[0], &["DEL", &format!("quorlock:{name}")]).await;
        let handle = lease.handle();
        let client = redlock.clone();
        let (extended, attached, released) = tokio::join!(
            racer(async move { handle.extend().await }),
            racer(async move { client.attach(&detached).await }),
            racer(async move {
                // Repairs follow a round trip or two.
                tokio::time::sleep(Duration::from_millis(fastrand::u64(..2))).await;
                lease.release().await
            }),
        );
        assert_eq!(released, ReleaseOutcome::Released);
        assert!(
            matches!(extended, Ok(_) | Err(ExtendError::Released)),
            "{extended:?}"
        );
        match &attached {
            Ok(lease) => assert!(!lease.is_held()),
            Err(error) => assert!(matches!(error, AttachError::Lost(_)), "{error}"),
        }
        until_deleted(&testbed, &name).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn drain_leaves_no_key_of_tasks_that_keep_acquiring() {
    let testbed = route::plain(Testbed::builder().nodes(1)).await;
    for name in rounds() {
        let redlock = connect(&testbed).await;
        let tasks = join_all((0..3).map(|_| {
            let redlock = redlock.clone();
            let name = name.clone();
            racer(async move {
                loop {
                    if let Err(error) = redlock.lock(&name).forever().await {
                        return assert!(matches!(error, AcquireError::ShutDown), "{error}");
                    }
                }
            })
        }));
        tokio::time::sleep(Duration::from_millis(fastrand::u64(..3))).await;
        redlock.drain(PATIENCE).await.unwrap();
        assert!(!has_key(&testbed.nodes()[0], &name).await);
        tasks.await;
    }
}

/// Stands for the operating system taking the processor from the thread that drops this value.
struct Preemption(Arc<Notify>);

impl Drop for Preemption {
    fn drop(&mut self) {
        self.0.notify_one();
        tokio::task::block_in_place(|| thread::sleep(STALL));
    }
}

/// A node with one key, for gaps that are too short to hit by chance. It stalls the thread that sends a repair, that extends the
/// resource "kept", or that drops an acquire of the resource "unanswered".
#[derive(Debug)]
struct StallingNode {
    name: Arc<str>,
    has_key: AtomicBool,
    stalled: Arc<Notify>,
}

impl Node for StallingNode {
    fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// As with a real server, the client may then rely on the order of its requests.
    fn connection(&self) -> Option<u64> {
        Some(0)
    }

    fn call(&self, request: Request, _: Duration) -> BoxFuture<'static, Result<Reply, Fault>> {
        let reply = match request.action {
            Action::Acquire { .. } if request.key.ends_with("unanswered") => {
                self.has_key.store(true, SeqCst);
                let preemption = Preemption(self.stalled.clone());
                return Box::pin(async move {
                    let _preemption = preemption;
                    std::future::pending().await
                });
            }
            Action::Acquire { .. } => self.grant(),
            Action::Heal { .. } => {
                drop(Preemption(self.stalled.clone()));
                self.grant()
            }
            // Stands for a key that its minimum hold keeps, and that a late extension would prolong.
            Action::Extend { .. } if request.key.ends_with("kept") => {
                drop(Preemption(self.stalled.clone()));
                self.has_key.store(true, SeqCst);
                Reply::Extended
            }
            Action::Extend { .. } if self.has_key.load(SeqCst) => Reply::Extended,
            Action::Release { .. } if self.has_key.swap(false, SeqCst) => Reply::Released { notified: false },
            _ => Reply::Missing,
        };
        Box::pin(async move { Ok(reply) })
    }
}

impl StallingNode {
    /// Returns the first of `count` nodes, and their client.
    fn start(count: usize) -> (Arc<StallingNode>, Redlock) {
        let nodes = Vec::from_iter((0..count).map(|number| {
            Arc::new(StallingNode {
                name: number.to_string().into(),
                has_key: AtomicBool::new(false),
                stalled: Arc::default(),
            })
        }));
        let first = nodes[0].clone();
        let nodes = nodes.into_iter().map(|node| node as Arc<dyn Node>).collect();
        (first, Redlock::builder().custom_nodes(nodes).unwrap())
    }

    fn grant(&self) -> Reply {
        self.has_key.store(true, SeqCst);
        Reply::Granted { counter: None }
    }

    async fn until_stalled(&self) {
        tokio::time::timeout(PATIENCE, self.stalled.notified())
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_follows_the_repair_that_an_attach_is_sending() {
    release_during_attach("job").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_follows_the_extension_that_an_attach_is_sending() {
    release_during_attach("kept").await;
}

async fn release_during_attach(resource: &str) {
    let (node, redlock) = StallingNode::start(3);
    let lease = redlock.lock(resource).fencing(false).await.unwrap();
    let detached = lease.try_detach().unwrap().unwrap();
    node.has_key.store(false, SeqCst);
    let client = redlock.clone();
    let handle = detached.clone();
    let attach = racer(async move { client.attach(&handle).await });
    node.until_stalled().await;
    assert_eq!(
        redlock.release_detached(&detached).await.unwrap(),
        ReleaseOutcome::Released
    );
    assert!(!attach.await.is_ok_and(|lease| lease.is_held()));
    redlock.shutdown_within(Duration::MAX).await;
    assert!(!node.has_key.load(SeqCst));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_waits_for_an_acquire_that_its_caller_is_dropping() {
    let (node, redlock) = StallingNode::start(1);
    let mut acquire = Box::pin(redlock.lock("unanswered").try_acquire());
    assert!(poll!(&mut acquire).is_pending());
    let caller = racer(async move { drop(acquire) });
    node.until_stalled().await;
    redlock.drain(PATIENCE).await.unwrap();
    assert!(!node.has_key.load(SeqCst));
    caller.await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_waits_for_an_acquire_that_another_drain_is_dropping() {
    let (node, redlock) = StallingNode::start(1);
    let mut acquire = Box::pin(redlock.lock("unanswered").try_acquire());
    assert!(poll!(&mut acquire).is_pending());
    let client = redlock.clone();
    let other_drain = racer(async move { client.drain(PATIENCE).await });
    node.until_stalled().await;
    redlock.drain(PATIENCE).await.unwrap();
    assert!(!node.has_key.load(SeqCst));
    other_drain.await.unwrap();
}
