//! The oldest waiter is next, among tasks and among processes (W5).

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use quorlock::simulation::Node;
use quorlock::{LockRequest, Redlock};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::scripted::nodes::{Line, Server, ms, seeded};
use crate::scripted::runs::{one_in, reseed, seeds};

const WAITERS: usize = 32;

/// What becomes of a waiter before it is served.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Waits,
    /// Reaches its time limit after this many milliseconds.
    GivesUp(u64),
    /// Stops without a word after this many milliseconds.
    IsKilled(u64),
}

#[derive(Clone, Copy, Debug)]
struct Scene {
    seed: u64,
    permits: Option<usize>,
    /// One node does not answer.
    has_hung_node: bool,
    has_losses: bool,
    /// The number of long-lived processes that the waiters are spread over. Otherwise each waiter has a short-lived one.
    processes: Option<usize>,
    /// In milliseconds.
    hold: u64,
}

const PLAIN: Scene = Scene {
    seed: 0,
    permits: None,
    has_hung_node: false,
    has_losses: false,
    processes: None,
    hold: 60,
};

fn servers() -> Vec<Arc<Server>> {
    Server::several(5, ms(1))
}

impl Scene {
    /// Returns a process whose messages take 1 to 3 ms, so that the nodes see them in different orders.
    fn process(&self, servers: &[Arc<Server>]) -> Redlock {
        let lines = servers
            .iter()
            .enumerate()
            .map(|(number, server)| -> Arc<dyn Node> {
                if self.has_hung_node && number == 0 {
                    Line::at(server, || ms(1_000_000))
                } else {
                    Line::at(server, || ms(fastrand::u64(1..=3)))
                }
            });
        seeded().custom_nodes(lines.collect()).unwrap()
    }

    fn request(&self, process: &Redlock) -> LockRequest {
        match self.permits {
            Some(limit) => process.semaphore("job", limit).forever(),
            None => process.lock("job").forever(),
        }
    }

    /// Lets the waiters arrive 50 ms apart while the lock is held. Asserts that they are served in that order, and returns how long
    /// that takes after the first release.
    async fn assert_order(self) -> Duration {
        reseed(self.seed);
        let servers = servers();
        let mut held = Vec::new();
        for _ in 0..self.permits.unwrap_or(1) {
            held.push(self.request(&self.process(&servers)).acquire().await.unwrap());
        }
        let processes = Vec::from_iter((0..self.processes.unwrap_or(0)).map(|_| self.process(&servers)));
        let (served, mut expected) = (Arc::new(Mutex::new(Vec::new())), Vec::new());
        let (mut living, mut killed) = (JoinSet::new(), JoinSet::new());
        for number in 0..WAITERS {
            let process = match self.processes {
                Some(count) => processes[fastrand::usize(..count)].clone(),
                None => self.process(&servers),
            };
            // All losses happen before the first release.
            let before_release = fastrand::u64(30..50 * (WAITERS - number) as u64 + 100);
            let fate = match fastrand::u8(..4) {
                0 if self.has_losses => Fate::GivesUp(before_release),
                1 if self.has_losses => Fate::IsKilled(before_release),
                _ => Fate::Waits,
            };
            let (request, served) = (self.request(&process), served.clone());
            match fate {
                Fate::Waits => {
                    expected.push(number);
                    living.spawn(async move {
                        let lease = request.acquire().await.unwrap();
                        served.lock().unwrap().push(number);
                        sleep(ms(self.hold)).await;
                        let _ = lease.release().await;
                        drop(process);
                    });
                }
                Fate::GivesUp(after) => drop(living.spawn(async move {
                    assert!(request.within(ms(after)).acquire().await.unwrap_err().is_held());
                })),
                Fate::IsKilled(after) => drop(killed.spawn(async move {
                    let mut waiting = Box::pin(request.acquire());
                    timeout(ms(after), &mut waiting).await.unwrap_err();
                    pending::<()>().await;
                })),
            }
            sleep(ms(50)).await;
        }
        sleep(ms(200)).await;
        let began = Instant::now();
        let apart = ms(self.hold) / held.len() as u32;
        for lease in held {
            drop(tokio::spawn(lease.release()));
            sleep(apart).await;
        }
        living.join_all().await;
        assert_eq!(*served.lock().unwrap(), expected, "{self:?}");
        began.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn short_lived_processes_are_served_in_order() {
    let mut is_chosen = one_in(13, 7);
    for seed in 0..3 {
        // Permits that are free together are taken in any order, so the releases are further apart than the turns of dead waiters.
        for (permits, hold) in [
            (None, 1),
            (None, 60),
            (Some(1), 1),
            (Some(1), 60),
            (Some(3), 3_000),
        ] {
            for (has_hung_node, has_losses) in [(false, false), (true, false), (false, true), (true, true)] {
                if !is_chosen() {
                    continue;
                }
                let scene = Scene {
                    seed,
                    permits,
                    has_hung_node,
                    has_losses,
                    hold,
                    ..PLAIN
                };
                let took = scene.assert_order().await;
                // No waiter has had to poll.
                assert!(
                    took < ms(hold + 30) * WAITERS as u32 + ms(200),
                    "{scene:?}: {took:?}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn tasks_of_several_processes_are_served_in_order() {
    for seed in seeds(1, 3, 5) {
        for (permits, hold) in [(None, 60), (Some(3), 300)] {
            let scene = Scene {
                seed,
                permits,
                hold,
                processes: Some(4),
                ..PLAIN
            };
            scene.assert_order().await;
        }
    }
}

/// The holder's process has never been refused, so it has had no reason to listen.
#[tokio::test(start_paused = true)]
async fn task_of_the_holders_process_does_not_pass_an_older_process() {
    let servers = servers();
    let (holder, other) = (PLAIN.process(&servers), PLAIN.process(&servers));
    let lease = holder.lock("job").acquire().await.unwrap();
    let older = tokio::spawn(other.lock("job").acquire());
    sleep(ms(200)).await;
    let younger = tokio::spawn(holder.lock("job").acquire());
    sleep(ms(30)).await;
    let _ = lease.release().await;
    let _lease = timeout(ms(20), older).await.unwrap().unwrap().unwrap();
    assert!(!younger.is_finished());
}

#[tokio::test(start_paused = true)]
async fn oldest_living_waiter_follows_a_holder_that_died() {
    for seed in seeds(2, 12, 20) {
        let servers = servers();
        let holder = PLAIN.process(&servers).lock("job").ttl(ms(3_000)).watchdog(false);
        std::mem::forget(holder.acquire().await.unwrap());
        if seed % 2 == 1 {
            // The oldest waiter stops after all others have arrived.
            let mut waiting = Box::pin(PLAIN.request(&PLAIN.process(&servers)).acquire());
            tokio::spawn(async move {
                timeout(ms(1_000), &mut waiting).await.unwrap_err();
                pending::<()>().await;
            });
            sleep(ms(50)).await;
        }
        let mut waiters = JoinSet::new();
        for number in 0..8 {
            let request = PLAIN.request(&PLAIN.process(&servers));
            waiters.spawn(async move {
                let _ = request.acquire().await.unwrap().release().await;
                number
            });
            sleep(ms(50)).await;
        }
        assert_eq!(waiters.join_all().await, Vec::from_iter(0..8), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn reader_waits_for_an_older_writer_and_goes_before_a_younger_one() {
    for seed in seeds(2, 10, 10) {
        let servers = servers();
        let held = PLAIN.process(&servers).lock("job").acquire().await.unwrap();
        let (served, mut waiters) = (Arc::new(Mutex::new(String::new())), JoinSet::new());
        let arrivals = "wrrwrwwr";
        for kind in arrivals.chars() {
            let (request, served) = (PLAIN.request(&PLAIN.process(&servers)), served.clone());
            let request = if kind == 'r' { request.shared() } else { request };
            waiters.spawn(async move {
                let lease = request.acquire().await.unwrap();
                served.lock().unwrap().push(kind);
                sleep(ms(100)).await;
                let _ = lease.release().await;
            });
            sleep(ms(50)).await;
        }
        let _ = held.release().await;
        timeout(ms(1_000), waiters.join_all()).await.unwrap();
        assert_eq!(*served.lock().unwrap(), arrivals, "seed {seed}");
    }
}

/// Each hold outlasts a turn, so the two backups ask, too.
#[tokio::test(start_paused = true)]
async fn hand_over_costs_three_attempts_however_many_wait() {
    reseed(7);
    let servers = servers();
    let held = PLAIN.process(&servers).lock("job").acquire().await.unwrap();
    let mut waiters = JoinSet::new();
    for _ in 0..WAITERS {
        let process = PLAIN.process(&servers);
        waiters.spawn(async move {
            let lease = PLAIN.request(&process).acquire().await.unwrap();
            sleep(ms(150)).await;
            let _ = lease.release().await;
        });
        sleep(ms(50)).await;
    }
    let before = servers[0].acquires();
    let _ = held.release().await;
    waiters.join_all().await;
    let asked = servers[0].acquires() - before;
    assert!((WAITERS..=3 * WAITERS).contains(&asked), "{asked}");
}

/// The other process is not woken by the release.
#[tokio::test(start_paused = true)]
async fn lock_passes_on_if_the_task_it_was_kept_for_is_cancelled_or_not_polled() {
    for (is_cancelled, most) in [(true, 20), (false, 150)] {
        let servers = servers();
        let (holder, other) = (PLAIN.process(&servers), PLAIN.process(&servers));
        let lease = holder.lock("job").acquire().await.unwrap();
        let mut local = Box::pin(holder.lock("job").acquire());
        timeout(ms(10), &mut local).await.unwrap_err();
        let remote = tokio::spawn(other.lock("job").acquire());
        sleep(ms(500)).await;
        let _ = lease.release().await;
        let _kept = (!is_cancelled).then_some(local);
        drop(timeout(ms(most), remote).await.unwrap().unwrap().unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_follow_a_minimum_hold_that_was_released_at_once() {
    let servers = servers();
    let processes = [(); 4].map(|()| PLAIN.process(&servers));
    let held = processes[0].lock("job").acquire().await.unwrap();
    let mut waiters = JoinSet::new();
    for process in &processes[1..] {
        let request = process.lock("job").min_hold(ms(1_000)).forever();
        waiters.spawn(async move { drop(request.acquire().await.unwrap().release().await) });
        sleep(ms(50)).await;
    }
    let _ = held.release().await;
    timeout(ms(2_200), waiters.join_all()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn permits_that_are_released_together_go_to_the_oldest_waiters() {
    for seed in seeds(2, 10, 10) {
        let servers = servers();
        let processes = [(); 4].map(|()| PLAIN.process(&servers));
        let request = |process: usize| processes[process].semaphore("job", 3).forever().acquire();
        let held = try_join_all([0; 3].map(request)).await.unwrap();
        let mut waiters = Vec::new();
        for process in [1, 2, 3, 1, 1] {
            waiters.push(tokio::spawn(request(process)));
            sleep(ms(500)).await;
        }
        drop(held);
        sleep(ms(100)).await;
        let served = Vec::from_iter(waiters.iter().map(|waiter| waiter.is_finished()));
        assert_eq!(served, [true, true, true, false, false], "seed {seed}");
    }
}

/// Each hold outlasts the longest pause between two polls.
#[tokio::test(start_paused = true)]
async fn process_does_not_take_the_lock_back_after_a_long_hold() {
    for (permits, tasks) in [(None, 1), (None, 2), (Some(1), 1), (Some(1), 2)] {
        reseed(1);
        let (scene, servers) = (Scene { permits, ..PLAIN }, servers());
        let processes = [(); 2].map(|()| scene.process(&servers));
        let (served, mut waiters) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
        for number in 0..2 * tasks {
            let (request, served) = (scene.request(&processes[number % 2]), served.clone());
            waiters.spawn(async move {
                for _ in 0..3 {
                    let lease = request.clone().acquire().await.unwrap();
                    served.lock().unwrap().push(number);
                    sleep(ms(20_000)).await;
                    let _ = lease.release().await;
                }
            });
            sleep(ms(500)).await;
        }
        waiters.join_all().await;
        let expected = Vec::from_iter(0..2 * tasks).repeat(3);
        assert_eq!(*served.lock().unwrap(), expected, "{scene:?}");
    }
}

/// The lock is free during a dead waiter's turn, and some waiter's routine poll is often due by then.
#[tokio::test(start_paused = true)]
async fn routine_poll_does_not_pass_older_waiters() {
    for seed in seeds(2, 5, 5) {
        let servers = servers();
        let held = PLAIN.process(&servers).lock("job").acquire().await.unwrap();
        let mut first = Box::pin(PLAIN.request(&PLAIN.process(&servers)).acquire());
        timeout(ms(100), &mut first).await.unwrap_err();
        let mut waiters = JoinSet::new();
        for number in 0..WAITERS {
            let request = PLAIN.request(&PLAIN.process(&servers));
            waiters.spawn(async move {
                let lease = request.acquire().await.unwrap();
                sleep(ms(60)).await;
                let _ = lease.release().await;
                number
            });
            timeout(ms(50), &mut first).await.unwrap_err();
        }
        timeout(ms(7_000), &mut first).await.unwrap_err();
        let _ = held.release().await;
        assert_eq!(waiters.join_next().await.unwrap().unwrap(), 0, "seed {seed}");
    }
}

/// The second release arrives at each moment of the first one's hand-over.
#[tokio::test(start_paused = true)]
async fn process_that_was_just_served_does_not_serve_a_younger_task() {
    for apart in 1..10 {
        let servers = servers();
        let processes = [(); 4].map(|()| {
            let lines = servers
                .iter()
                .map(|server| -> Arc<dyn Node> { Line::at(server, || ms(1)) });
            seeded().custom_nodes(lines.collect()).unwrap()
        });
        let request = |process: usize| processes[process].semaphore("job", 2).forever().acquire();
        let first = try_join_all([0; 2].map(request)).await.unwrap();
        let mut waiters = Vec::new();
        for process in [1, 1, 2, 3, 2] {
            waiters.push(tokio::spawn(request(process)));
            sleep(ms(200)).await;
        }
        for lease in first {
            drop(lease);
            sleep(ms(20)).await;
        }
        let second = try_join_all(waiters.drain(..2)).await.unwrap();
        sleep(ms(200)).await;
        for lease in second {
            drop(lease);
            sleep(ms(apart)).await;
        }
        sleep(ms(30)).await;
        let served = Vec::from_iter(waiters.iter().map(|waiter| waiter.is_finished()));
        assert_eq!(served, [true, true, false], "{apart} ms apart");
    }
}
