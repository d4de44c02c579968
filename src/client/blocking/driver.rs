//! The background thread of a blocking client, and how callers block on it.
//!
//! The thread runs a tokio runtime with the connections and the watchdogs. A caller polls its own future on its own thread, and parks
//! between polls.

use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::task::coop::poll_proceed;

use crate::client::Redlock;
use crate::error::ConnectError;
use crate::options::ConfigError;
use crate::request::cleanup::can_enter_runtime;
use crate::sys::{log, reports};

/// How long dropping the last handle waits for the background deletion of this client's lock keys. Keys that remain are left to
/// expire.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// More than tokio's cooperative budget, which is the number of operations that a task may do before it must yield.
const MORE_THAN_COOP_BUDGET: usize = 256;

/// Owns the background thread. Dropping it shuts the client down and stops the thread.
#[derive(Debug)]
pub(super) struct Driver {
    pub(super) redlock: Redlock,
}

impl Driver {
    /// Takes the outcome of connecting a client that has its own thread.
    pub(super) fn new(connected: Result<Redlock, ConnectError>) -> Result<Arc<Driver>, ConnectError> {
        if let Err(error @ ConnectError::NoThread) = &connected {
            log::error!(target: module_path!(), "{error}");
        }
        Ok(Arc::new(Driver { redlock: connected? }))
    }

    /// Returns whether this is a forked child, which lacks the background thread (L12).
    pub(super) fn has_lost_thread(&self) -> bool {
        self.redlock.runtime().has_lost_threads()
    }

    /// Finishes a release for a destructor. Within a task, drops `release`, which then continues in the background.
    ///
    /// The release runs on the client's thread, because the caller's may be exiting. A `tracing` subscriber panics there once its
    /// thread-local values are destroyed, which cannot be detected.
    pub(super) fn finish(&self, release: impl Future + Send + 'static) {
        let is_exiting = !can_enter_runtime();
        if !is_exiting && check_not_async().is_err() {
            return;
        }
        let (running, finished) = mpsc::channel::<()>();
        self.redlock.runtime().spawn(async move {
            release.await;
            drop(running);
        });
        // When a process exits, the system may have ended its other threads already.
        let _ = finished.recv_timeout(if is_exiting {
            SHUTDOWN_TIMEOUT
        } else {
            Duration::MAX
        });
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if self.has_lost_thread() {
            return;
        }
        let (redlock, runtime) = (self.redlock.clone(), self.redlock.runtime());
        runtime.stop_after(async move { redlock.shutdown_within(SHUTDOWN_TIMEOUT).await });
        if check_not_async().is_ok() {
            runtime.join();
        }
    }
}

/// Blocks this thread until `work` is done. Within a tokio task, fails and drops `work` without polling it.
pub(super) fn wait<W: Future>(work: W) -> Result<W::Output, ConfigError> {
    check_not_async()?;
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut work = pin!(work);
    loop {
        match reports::at_once(|| work.as_mut().poll(&mut Context::from_waker(&waker))) {
            Poll::Ready(output) => return Ok(output),
            Poll::Pending => thread::park(),
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Fails within a tokio task, but not within `spawn_blocking`. Both have a current runtime, and tokio's own check panics. The difference
/// used here is that only a task has a cooperative budget, which can be exhausted.
fn check_not_async() -> Result<(), ConfigError> {
    // An exiting thread cannot poll either, because tokio's thread-local variables may have been destroyed.
    if !can_enter_runtime() {
        return Err(ConfigError::InAsyncCode);
    }
    let mut context = Context::from_waker(Waker::noop());
    // Dropping `_first` restores the budget that the loop below uses up.
    let Poll::Ready(_first) = poll_proceed(&mut context) else {
        return Err(ConfigError::InAsyncCode);
    };
    for _ in 0..MORE_THAN_COOP_BUDGET {
        match poll_proceed(&mut context) {
            Poll::Ready(operation) => operation.made_progress(),
            Poll::Pending => return Err(ConfigError::InAsyncCode),
        }
    }
    Ok(())
}
