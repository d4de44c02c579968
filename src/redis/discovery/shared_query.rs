//! Lets concurrent polls share a query, without letting a slow query hold up the next one (G9).

use futures_util::future::{BoxFuture, FutureExt, Shared};
use tokio::sync::Mutex;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use crate::node::Fault;
use crate::protocol::timeouts::DISCOVERY_BATCH_DELAY;

/// A counter value that orders a client's polls and their queries. A poll may use an answer only if the query was sent after the
/// poll began, so that it never confirms a master from stale answers (G2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogicalTime(pub(super) u64);

type SharedReply<T> = Shared<BoxFuture<'static, Result<T, Fault>>>;

/// A query that many callers repeat.
pub(super) struct SharedQuery<T> {
    latest: Mutex<Option<Run<T>>>,
}

struct Run<T> {
    /// The run uses no reply that was requested before this time.
    since: LogicalTime,
    started: Instant,
    outcome: SharedReply<T>,
}

impl<T: Clone + Send + Sync + 'static> SharedQuery<T> {
    pub(super) fn new() -> SharedQuery<T> {
        SharedQuery {
            latest: Mutex::new(None),
        }
    }

    /// Returns the outcome of a run whose replies were all requested after `since`. If there is no such run, calls `start` for a new
    /// run and its time.
    pub(super) async fn since<F>(
        &self,
        since: LogicalTime,
        start: impl FnOnce() -> (LogicalTime, F),
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Fault>> + Send + 'static,
    {
        let mut latest = self.latest.lock().await;
        let outcome = match &*latest {
            Some(run) if since <= run.since => run.outcome.clone(),
            previous => {
                // The callers that arrive meanwhile share the new run.
                if let Some(run) = previous {
                    let _ = timeout_at(run.started + DISCOVERY_BATCH_DELAY, run.outcome.clone()).await;
                }
                yield_now().await;
                let (since, query) = start();
                let run = Run {
                    since,
                    started: Instant::now(),
                    outcome: spawn(query).boxed().shared(),
                };
                latest.insert(run).outcome.clone()
            }
        };
        drop(latest);
        outcome.await
    }
}

/// Runs `query` in its own task. A poll ends as soon as a majority agrees, and cancelling the slower queries would close their
/// connections.
pub(super) fn spawn<T, F>(query: F) -> impl Future<Output = Result<T, Fault>> + use<T, F>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Fault>> + Send + 'static,
{
    let task = tokio::spawn(query.boxed());
    async { task.await.map_err(|_| Fault::disconnected("no answer"))? }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_caller_neither_uses_nor_awaits_an_earlier_query() {
        let origin = Instant::now();
        let now = || crate::sys::millis(origin.elapsed());
        let start = || {
            let sent = now();
            (
                LogicalTime(sent),
                sleep(Duration::from_secs(2)).map(move |()| Ok(sent)),
            )
        };
        let query = SharedQuery::new();
        let callers = [0, 1, 2, 500].map(async |arrival| {
            sleep(Duration::from_millis(arrival)).await;
            query.since(LogicalTime(now()), start).await.unwrap()
        });
        assert_eq!(join_all(callers).await, [0, 20, 20, 500]);
    }
}
