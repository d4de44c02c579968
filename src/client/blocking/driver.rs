//! The background thread of a blocking client, and how callers block on it.
//!
//! The thread runs a tokio runtime with the connections and the watchdogs. A caller polls its own future on its own thread, and parks
//! between polls.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, JoinHandle, Thread};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::coop::poll_proceed;

use crate::client::manager::Redlock;
use crate::client::manager::builder::RedlockBuilder;
use crate::error::ConnectError;
use crate::lock::keys::cleanup::can_enter_runtime;
use crate::options::ConfigError;

const LOG_TARGET: &str = "quorlock::blocking::driver";

/// How long dropping the last handle waits for the background deletion of this client's lock keys. Keys that remain are left to
/// expire.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// More than tokio's cooperative budget, which is the number of operations that a task may do before it must yield.
const MORE_THAN_COOP_BUDGET: usize = 256;

/// Owns the background thread. Dropping it shuts the client down and stops the thread.
#[derive(Debug)]
pub(super) struct Driver {
    pub(super) redlock: Redlock,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Driver {
    pub(super) fn start(builder: RedlockBuilder) -> Result<Driver, ConnectError> {
        check_not_async()?;
        let (connected, outcome) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        let serve = async move {
            let outcome = builder.connect().await;
            let redlock = outcome.as_ref().ok().cloned();
            let _ = connected.send(outcome);
            if let Some(redlock) = redlock {
                let _ = stopped.await;
                let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, redlock.shutdown()).await;
            }
        };
        let run = move || {
            // The runtime is built on the new thread, because tokio panics if a runtime is dropped within another one.
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    runtime.block_on(serve);
                    // Do not wait for blocking tasks: a hung DNS lookup would block the caller that joins this thread.
                    runtime.shutdown_background();
                }
                Err(error) => {
                    tracing::error!(target: LOG_TARGET, %error, "could not create the tokio runtime for a blocking client")
                }
            }
        };
        let thread = thread::Builder::new().name("quorlock".into()).spawn(run);
        let thread = thread.map_err(|_| ConnectError::NoThread)?;
        Ok(Driver {
            redlock: wait(outcome)?.map_err(|_| ConnectError::NoThread)??,
            running: Some((stop, thread)),
        })
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            if check_not_async().is_ok() {
                // If the thread panicked, the panic hook has already reported it.
                let _ = thread.join();
            }
        }
    }
}

/// Blocks this thread until `work` is done. Within a tokio task, fails and drops `work` without polling it.
pub(super) fn wait<W: Future>(work: W) -> Result<W::Output, ConfigError> {
    check_not_async()?;
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut work = pin!(work);
    loop {
        match work.as_mut().poll(&mut Context::from_waker(&waker)) {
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
