//! Candidates that lead for a while, and observers that follow them. Terms are recorded and checked as leases are.

use std::collections::BTreeSet;
use std::time::Duration;

use quorlock::Redlock;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_postgres::Client;
use tokio_util::sync::CancellationToken;

use crate::chaos::history::{Journal, Won, lock_name, now, resources, seen};
use crate::chaos::task::Task;
use crate::chaos::worker::{TTL, WINDOW, name_of};
use common::PATIENCE;

pub(crate) async fn campaign(task: Task, redlock: Redlock, journal: Journal, over: CancellationToken) {
    loop {
        let resource = fastrand::i32(0..resources(true));
        let (election, began) = (redlock.election(lock_name(resource)), journal.begin().await);
        let Some(leadership) = over.run_until_cancelled(election.campaign()).await else {
            return;
        };
        let leadership = leadership.unwrap();
        let won = Won::of(&leadership, task.number as i64, resource, began);
        let number = journal.won(&won).await;
        // Some terms outlast a TTL.
        for _ in 0..if fastrand::u8(..) < 8 { 15 } else { 1 } {
            sleep(Duration::from_millis(100)).await;
            let Some((time, until)) = seen(&leadership) else {
                break;
            };
            journal.seen(number, time, until).await;
            if !journal.write(resource, won.token).await && leadership.is_leader() {
                journal.refused_in_time(resource, won.token).await;
            }
        }
        let (time, is_leader) = (now(), leadership.is_leader());
        journal.ends(number, time).await;
        let ending = match is_leader {
            true => format!("resigned: {}", name_of(&leadership.resign().await)),
            false => format!("lost: {}", name_of(&leadership.lost().await.reason)),
        };
        journal.ended(number, &ending).await;
    }
}

/// An observer of each election.
pub(crate) struct Observers {
    redlock: Redlock,
    /// The elections and terms that each has seen.
    terms: JoinSet<Vec<(i32, i64)>>,
}

impl Observers {
    pub(crate) async fn start(urls: &[String]) -> Observers {
        let builder = Redlock::builder().urls(urls).ttl(TTL).guard_window(WINDOW);
        let redlock = builder.connect_timeout(PATIENCE).connect().await.unwrap();
        let observe = |resource| {
            let mut states = redlock.election(lock_name(resource)).observe().unwrap();
            async move {
                let mut terms = Vec::new();
                while states.changed().await.is_ok() {
                    terms.extend(
                        states
                            .borrow()
                            .leader()
                            .map(|leader| (resource, leader.term.as_i64())),
                    );
                }
                assert!(terms.is_sorted(), "an observer saw a term fall: {terms:?}");
                terms
            }
        };
        Observers {
            terms: (0..resources(true)).map(observe).collect(),
            redlock,
        }
    }

    /// Asserts that the observed terms rise, and that each belongs to a real leader. How many they see depends on the machine's speed.
    pub(crate) async fn check(self, history: &Client, killed_tasks: usize) {
        self.redlock.shutdown_within(Duration::MAX).await;
        let seen = timeout(PATIENCE, self.terms.join_all()).await.unwrap();
        assert!(seen.iter().all(|terms| !terms.is_empty()));
        let seen: BTreeSet<_> = seen.into_iter().flatten().collect();
        let rows = history
            .query("SELECT resource, token FROM leases", &[])
            .await
            .unwrap();
        let real: BTreeSet<(i32, i64)> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
        println!(
            "observers saw {} of {} terms",
            seen.intersection(&real).count(),
            real.len()
        );
        // A leader that was killed may not have recorded its term.
        let unknown: Vec<_> = seen.difference(&real).collect();
        assert!(
            unknown.len() <= killed_tasks,
            "terms that never were: {unknown:?}"
        );
    }
}
