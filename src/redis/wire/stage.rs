//! Tracks how far a connection attempt has come, so that its timeout names the stage.
//!
//! The stage is a task-local value, because the steps of an attempt are spread over many layers, and only the outermost has the timeout.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::node::Fault;
pub(crate) use crate::protocol::node::fault::reason::Stage;
use crate::protocol::timeouts::MAX_TIMER_DELAY;
use crate::sys::mutex::lock;

tokio::task_local! {
    static PROGRESS: Progress;
}

impl Stage {
    /// Records that the calling attempt has reached this stage. Does nothing outside of [`Progress::track`].
    pub(crate) fn enter(self) {
        let _ = PROGRESS.try_with(|progress| *lock(&progress.0) = self);
    }
}

/// The stage of an attempt. Clones share the stage.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<Stage>>);

impl Progress {
    /// Runs `attempt`, and records the stages that it enters.
    pub(crate) fn track<F: Future>(&self, attempt: F) -> impl Future<Output = F::Output> + use<F> {
        PROGRESS.scope(self.clone(), Box::pin(attempt))
    }

    /// As `track`, but gives up after `limit`.
    pub(crate) async fn within<T>(
        self,
        limit: Duration,
        attempt: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Fault> {
        let started = Instant::now();
        match timeout(limit, self.track(attempt)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(self.missed(started + limit)),
        }
    }

    /// Returns the fault of an attempt whose deadline has passed.
    pub(crate) fn missed(&self, deadline: Instant) -> Fault {
        if deadline.elapsed() > MAX_TIMER_DELAY {
            return Fault::disconnected("this process was paused while it was connecting");
        }
        self.timed_out()
    }

    /// Returns the fault of an attempt that is given up at its present stage.
    pub(crate) fn timed_out(&self) -> Fault {
        Fault::timed_out(*lock(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::node::fault::reason::Cause;

    #[tokio::test(start_paused = true)]
    async fn only_a_timeout_of_the_reply_shows_a_slow_server() {
        for (stage, is_slow) in [(Stage::Connecting, false), (Stage::Reply, true)] {
            let hanging = async {
                stage.enter();
                std::future::pending::<Result<(), Fault>>().await
            };
            let outcome = Progress::default().within(Duration::from_secs(1), hanging).await;
            assert_eq!(outcome.unwrap_err().has_cause(Cause::SlowReply), is_slow);
        }
    }
}
