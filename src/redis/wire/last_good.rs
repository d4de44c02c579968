//! Keeps the last good answer of a source of passwords or certificates, for the times when that source fails.
//!
//! Each connection attempt still reads the source, because a client that only kept an answer would miss a
//! rotation.

use std::collections::HashMap;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::{Handle, Id};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::sys::log;
use crate::sys::mutex::lock;
use crate::sys::runtime;

const LOG_TARGET: &str = "quorlock::redis";
/// How long an attempt waits for a read before it uses the kept answer, unless the source is known to be slower.
const USUAL_WAIT: Duration = Duration::from_secs(1);
const NO_ANSWER: &str = "the source has not answered in time";

/// What a source has given, and for how long that is valid.
pub(crate) type Outcome<T> = Result<(T, Option<Duration>), String>;

/// The last good answer of one source. Clones share it.
///
/// The state is behind a trait object, because the depth of rustls's types would otherwise count towards the
/// compiler's recursion limit, in each user's future that holds a builder.
#[derive(Clone)]
pub(crate) struct LastGood<T>(Arc<dyn AsRef<Mutex<State<T>>> + Send + Sync + RefUnwindSafe>);

struct State<T> {
    kept: Option<Answer<T>>,
    /// Each runtime has its own read, because another runtime may be blocked (L10).
    running: HashMap<Id, Running<T>>,
    /// Whether the present outage of the source has been logged.
    has_warned: bool,
}

/// A read that goes on although the attempts have stopped waiting for it.
struct Running<T> {
    outcome: watch::Receiver<Option<Result<Answer<T>, String>>>,
    started: Instant,
}

/// What a connection attempt uses.
#[derive(Clone)]
pub(crate) struct Answer<T> {
    pub(crate) value: T,
    valid_for: Option<Duration>,
    asked: Instant,
    answered: Instant,
    /// Why the read has failed, if `value` is the kept answer.
    pub(crate) failure: Option<String>,
}

impl<T> Answer<T> {
    /// Returns the remaining lifetime. `None` if the value does not expire.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        self.valid_for
            .map(|all| all.saturating_sub(self.answered.elapsed()))
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.remaining() != Some(Duration::ZERO)
    }

    /// Returns whether this answer takes the place of `other`: it does unless a later read has given `other`.
    pub(crate) fn replaces(&self, other: Option<&Answer<T>>) -> bool {
        other.is_none_or(|other| other.asked <= self.asked)
    }
}

impl<T: Send + Sync + 'static> Default for LastGood<T> {
    fn default() -> Self {
        LastGood(Arc::new(Box::new(Mutex::new(State {
            kept: None,
            running: HashMap::new(),
            has_warned: false,
        }))))
    }
}

impl<T: Clone + Send + Sync + 'static> LastGood<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        lock((*self.0).as_ref())
    }

    /// Keeps the answer to a read that began at `asked`, unless a later read has overtaken that read.
    pub(crate) fn keep(&self, value: T, valid_for: Option<Duration>, asked: Instant) -> Answer<T> {
        let answer = Answer {
            value,
            valid_for,
            asked,
            answered: Instant::now(),
            failure: None,
        };
        let mut state = self.state();
        state.has_warned = false;
        if answer.replaces(state.kept.as_ref()) {
            state.kept = Some(answer.clone());
        }
        answer
    }

    /// Awaits `read`, and keeps a good answer.
    pub(crate) async fn read(&self, read: BoxFuture<'static, Outcome<T>>) -> Result<Answer<T>, String> {
        let asked = Instant::now();
        let (value, valid_for) = read.await?;
        Ok(self.keep(value, valid_for, asked))
    }

    /// As `read`, but returns the kept answer if the read fails, or if it would leave the attempt too little of
    /// the `connect_timeout`.
    pub(crate) async fn read_or_reuse(
        &self,
        read: BoxFuture<'static, Outcome<T>>,
        connect_timeout: Duration,
    ) -> Result<Answer<T>, String> {
        let outcome = match self.still_valid() {
            Some(_) => self.read_in_background(read, connect_timeout).await,
            None => self.read(read).await,
        };
        let failure = outcome.as_ref().err().cloned();
        let answer = outcome.or_else(|failure| self.still_valid().ok_or(failure))?;
        if let Some(failure) = &failure
            && !std::mem::replace(&mut self.state().has_warned, true)
        {
            log::warn!(target: LOG_TARGET, "using the last good credentials, because no new ones can be read: {failure}");
        }
        Ok(Answer { failure, ..answer })
    }

    /// Returns the kept answer, unless its lifetime is over.
    pub(crate) fn still_valid(&self) -> Option<Answer<T>> {
        self.state().kept.clone().filter(Answer::is_valid)
    }

    /// Returns the kept value, even if its lifetime is over.
    pub(crate) fn latest(&self) -> Option<T> {
        Some(self.state().kept.as_ref()?.value.clone())
    }

    /// Waits a short time for a read that has a task of its own, so that a slow source can still deliver a new
    /// password for a later attempt. Attempts share a running read, so a source that hangs is called only once
    /// in each `connect_timeout`.
    async fn read_in_background(
        &self,
        read: BoxFuture<'static, Outcome<T>>,
        connect_timeout: Duration,
    ) -> Result<Answer<T>, String> {
        let (mut outcome, deadline, sender) = {
            let mut state = self.state();
            let last_duration = state.kept.as_ref().map(|kept| kept.answered - kept.asked);
            let wait = (last_duration.unwrap_or_default() * 2)
                .clamp(USUAL_WAIT.min(connect_timeout / 2), connect_timeout * 4 / 5);
            // The task closes the channel when it ends. Its runtime may also have stopped running it.
            state.running.retain(|_, running| {
                running.outcome.has_changed().is_ok() && running.started.elapsed() <= connect_timeout
            });
            let mut sender = None;
            let running = state
                .running
                .entry(Handle::current().id())
                .or_insert_with(|| Running {
                    outcome: sender.insert(watch::Sender::new(None)).subscribe(),
                    started: Instant::now(),
                });
            (running.outcome.clone(), running.started + wait, sender)
        };
        if let Some(sender) = sender {
            let this = self.clone();
            runtime::spawn(async move {
                sender.send_replace(timeout(connect_timeout, this.read(read)).await.ok());
            });
        }
        let arrived = timeout_at(deadline, outcome.wait_for(Option::is_some)).await;
        let arrived = arrived.ok().and_then(|arrived| arrived.ok()?.clone());
        arrived.unwrap_or_else(|| Err(NO_ANSWER.into()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the value that an attempt uses, and whether that is the kept one.
    async fn attempt(source: &LastGood<u8>, takes: Duration, outcome: Outcome<u8>) -> Option<(u8, bool)> {
        let read = sleep(takes).map(|()| outcome).boxed();
        let answer = source.read_or_reuse(read, 5 * SECOND).await.ok()?;
        Some((answer.value, answer.failure.is_some()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_good_read_wins_and_serves_for_its_lifetime_with_one_warning_for_each_outage() {
        let (log, _guard) = common::log::Log::start();
        let source = LastGood::default();
        let fail = || attempt(&source, Duration::ZERO, Err("sealed".into()));
        assert_eq!(fail().await, None);
        for value in [1, 2] {
            let good = Ok((value, Some(10 * SECOND)));
            assert_eq!(attempt(&source, Duration::ZERO, good).await, Some((value, false)));
            assert_eq!([fail().await, fail().await], [Some((value, true)); 2]);
            assert_eq!(log.lines("WARN", "sealed"), usize::from(value));
        }
        sleep(10 * SECOND).await;
        assert_eq!(fail().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_source_that_turns_slow_still_delivers_a_rotation() {
        let source = LastGood::default();
        attempt(&source, Duration::ZERO, Ok((1, None))).await;
        assert_eq!(attempt(&source, 3 * SECOND, Ok((2, None))).await, Some((1, true)));
        sleep(3 * SECOND).await;
        assert_eq!(source.still_valid().unwrap().value, 2);
        // Now its speed is known.
        assert_eq!(
            attempt(&source, 3 * SECOND, Ok((3, None))).await,
            Some((3, false))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_read_is_shared_and_then_given_up() {
        let source = LastGood::default();
        attempt(&source, Duration::ZERO, Ok((1, None))).await;
        assert_eq!(
            attempt(&source, 99 * SECOND, Ok((2, None))).await,
            Some((1, true))
        );
        assert_eq!(
            attempt(&source, Duration::ZERO, Ok((3, None))).await,
            Some((1, true))
        );
        sleep(5 * SECOND).await;
        assert_eq!(
            attempt(&source, Duration::ZERO, Ok((4, None))).await,
            Some((4, false))
        );
    }
}
