//! Between short holds, one node publishes the announcements (W6).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorlock::simulation::lock_script::Announcement;
use quorlock::simulation::{Action, Node, ReleaseKind, StatusEvent};
use quorlock::{LockRequest, Redlock};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::scripted::nodes::{DelayedLine, Server, ms, seeded};

const PROCESSES: usize = 6;
const NODES: usize = 5;
const NEVER: Duration = ms(1_000_000);

type Request = fn(&Redlock) -> LockRequest;
const LOCK: Request = |process| process.lock("job");
const PERMIT: Request = |process| process.semaphore("job", 1);

/// Returns processes on the same nodes. `is_lost` sees each request to each node.
fn processes(is_lost: impl Fn(Action) -> bool + Clone + Send + Sync + 'static) -> [Redlock; PROCESSES] {
    delayed_processes(move |_, action| if is_lost(action) { NEVER } else { ms(0) })
}

/// `delay` sees each request, and the number of its node.
fn delayed_processes(
    delay: impl Fn(usize, Action) -> Duration + Clone + Send + Sync + 'static,
) -> [Redlock; PROCESSES] {
    fastrand::seed(1);
    let servers = Vec::from_iter((0..NODES).map(|number| Server::new(number, || ms(1))));
    [(); PROCESSES].map(|()| {
        let lines = servers.iter().enumerate().map(|(node, server)| -> Arc<dyn Node> {
            let delay = delay.clone();
            DelayedLine::to(server, move |action| delay(node, action))
        });
        seeded().custom_nodes(lines.collect()).unwrap()
    })
}

/// Lets each process take the lock `rounds` times. Asserts the order of the grants, and returns the times between them.
async fn compete(processes: [Redlock; PROCESSES], request: Request, rounds: usize) -> Vec<Duration> {
    let held = request(&processes[0]).acquire().await.unwrap();
    let (grants, mut waiters) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
    for (number, process) in processes.into_iter().enumerate() {
        let grants = grants.clone();
        waiters.spawn(async move {
            for _ in 0..rounds {
                let lease = request(&process).forever().acquire().await.unwrap();
                grants.lock().unwrap().push((number, Instant::now()));
                sleep(ms(5)).await;
                let _ = lease.release().await;
            }
        });
        sleep(ms(200)).await;
    }
    let _ = held.release().await;
    waiters.join_all().await;
    let (order, times): (Vec<_>, Vec<_>) = grants.lock().unwrap().iter().copied().unzip();
    assert_eq!(order, Vec::from_iter(0..PROCESSES).repeat(rounds));
    times.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

fn is_relayed_release(action: Action) -> bool {
    matches!(action, Action::Announce(Announcement::Status(status)) if matches!(status.event, StatusEvent::Released { .. }))
}

fn is_announced_release(action: Action) -> bool {
    matches!(action, Action::Release { notice: Some(notice), .. } if notice.kind == ReleaseKind::Free)
}

#[tokio::test(start_paused = true)]
async fn busy_lock_is_passed_on_through_one_node() {
    let sent = Arc::new(Mutex::new(Vec::new()));
    let log = sent.clone();
    let processes = processes(move |action| {
        log.lock().unwrap().push(action);
        false
    });
    let intervals = compete(processes, LOCK, 50).await;
    assert!(
        intervals.iter().all(|interval| *interval < ms(15)),
        "{intervals:?}"
    );
    let sent = sent.lock().unwrap();
    let relayed = sent.iter().filter(|action| is_relayed_release(**action)).count();
    let by_all = sent
        .iter()
        .filter(|action| is_announced_release(**action))
        .count()
        / NODES;
    assert_eq!(relayed + by_all, 50 * PROCESSES);
    // Waiters of earlier versions need to hear some releases.
    let half_seconds = intervals.iter().sum::<Duration>().as_millis() as usize / 500;
    assert!(
        (half_seconds..half_seconds + 4).contains(&by_all),
        "{by_all} in {half_seconds}"
    );
}

/// With one round, the sender of the lost release has gone.
#[tokio::test(start_paused = true)]
async fn lost_release_costs_one_slot_and_one_roll_call() {
    for rounds in [1, 20] {
        let mut stalls = compete(processes(is_relayed_release), LOCK, rounds).await;
        stalls.retain(|interval| *interval >= ms(15));
        assert!(matches!(stalls[..], [stall] if stall < ms(120)), "{stalls:?}");
    }
}

/// The other process has heard that the lock stays in the holder's process.
#[tokio::test(start_paused = true)]
async fn failed_hand_over_within_a_process_is_announced() {
    let is_cut = Arc::new(Mutex::new(false));
    let cut = is_cut.clone();
    let [holder, other, ..] =
        processes(move |action| *cut.lock().unwrap() && matches!(action, Action::Acquire { .. }));
    let request = holder.lock("job").node_budget(ms(100)).within(ms(550));
    let lease = request.clone().acquire().await.unwrap();
    let local = tokio::spawn(request.acquire());
    sleep(ms(200)).await;
    let remote = tokio::spawn(other.lock("job").forever().acquire());
    sleep(ms(300)).await;
    *is_cut.lock().unwrap() = true;
    let _ = lease.release().await;
    local.await.unwrap().unwrap_err();
    *is_cut.lock().unwrap() = false;
    drop(timeout(ms(200), remote).await.unwrap().unwrap().unwrap());
}

/// The process has not announced its grant yet, and must not do so afterwards.
#[tokio::test(start_paused = true)]
async fn failed_hand_over_after_a_short_hold_leaves_the_lock_to_the_next_process() {
    let is_cut = Arc::new(Mutex::new(false));
    let cut = is_cut.clone();
    let [first, second, third, ..] =
        processes(move |action| *cut.lock().unwrap() && matches!(action, Action::Acquire { .. }));
    let held = first.lock("job").acquire().await.unwrap();
    let request = second.lock("job").node_budget(ms(8));
    let served = tokio::spawn(request.clone().forever().acquire());
    sleep(ms(100)).await;
    let failing = tokio::spawn(request.within(ms(212)).acquire());
    sleep(ms(100)).await;
    let remote = tokio::spawn(third.lock("job").forever().acquire());
    sleep(ms(100)).await;
    let _ = held.release().await;
    let lease = served.await.unwrap().unwrap();
    *is_cut.lock().unwrap() = true;
    let _ = lease.release().await;
    failing.await.unwrap().unwrap_err();
    *is_cut.lock().unwrap() = false;
    drop(timeout(ms(200), remote).await.unwrap().unwrap().unwrap());
}

/// The relay's message reaches the next waiter before the deletions reach the nodes.
#[tokio::test(start_paused = true)]
async fn acquire_that_overtakes_a_release_keeps_its_turn() {
    // With hung nodes, the vote is undecided rather than lost.
    for (slow, hung) in [(0..5, 0..0), (0..1, 3..5)] {
        for request in [PERMIT, LOCK] {
            let (slow, hung) = (slow.clone(), hung.clone());
            let processes = delayed_processes(move |node, action| match action {
                Action::Acquire { .. } if hung.contains(&node) => NEVER,
                Action::Release { .. } if slow.contains(&node) && !is_announced_release(action) => ms(10),
                _ => ms(0),
            });
            let intervals = compete(processes, request, 1).await;
            assert!(
                intervals.iter().all(|interval| *interval < ms(30)),
                "{intervals:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn last_waiter_polls_for_a_release_that_is_late() {
    for request in [PERMIT, LOCK] {
        let [first, second, last, ..] = delayed_processes(|_, action| match action {
            Action::Release { .. } if !is_announced_release(action) => ms(200),
            _ => ms(0),
        });
        let held = request(&first).acquire().await.unwrap();
        let short = tokio::spawn(request(&second).acquire());
        sleep(ms(100)).await;
        let waiter = tokio::spawn(request(&last).acquire());
        sleep(ms(100)).await;
        let _ = held.release().await;
        let _ = short.await.unwrap().unwrap().release().await;
        drop(timeout(ms(600), waiter).await.unwrap().unwrap().unwrap());
    }
}
