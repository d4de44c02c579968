//! The thread that runs a blocking client's connections and renewals, and the wait of its callers.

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
use crate::lock::keys::cleanup::has_context;
use crate::options::ConfigError;

const LOG_TARGET: &str = "quorlock::blocking::driver";

/// How long the last handle waits for leftover keys to be deleted. After that, they expire.
const CLEAN_UP: Duration = Duration::from_secs(1);
/// More operations than tokio allows a task between two yields.
const BEYOND_ANY_BUDGET: usize = 256;

/// Keeps the thread running.
#[derive(Debug)]
pub(super) struct Driver {
    pub(super) redlock: Redlock,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Driver {
    pub(super) fn start(builder: RedlockBuilder) -> Result<Driver, ConnectError> {
        check_not_async()?;
        let ((connected, outcome), (stop, stopped)) = (oneshot::channel(), oneshot::channel());
        let serve = async move {
            let outcome = builder.connect().await;
            let redlock = outcome.as_ref().ok().cloned();
            let _ = connected.send(outcome);
            if let Some(redlock) = redlock {
                let _ = stopped.await;
                let _ = tokio::time::timeout(CLEAN_UP, redlock.shutdown()).await;
            }
        };
        let run = move || {
            // Built here: a runtime must not be dropped within another one.
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    runtime.block_on(serve);
                    // A name server that hangs must not hold up the caller.
                    runtime.shutdown_background();
                }
                Err(error) => tracing::error!(target: LOG_TARGET, %error, "no runtime for a blocking client"),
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
                // A panic there has been reported already.
                let _ = thread.join();
            }
        }
    }
}

/// Blocks this thread until `work` is done. In async code, drops it unpolled.
pub(super) fn wait<W: Future>(work: W) -> Result<W::Output, ConfigError> {
    check_not_async()?;
    let (waker, mut work) = (Waker::from(Arc::new(Unpark(thread::current()))), pin!(work));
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

/// Fails within a task of tokio, but not within `spawn_blocking`. Both have a current runtime, and tokio's own check is a panic. But
/// only a task has a budget of operations, which can be used up.
fn check_not_async() -> Result<(), ConfigError> {
    // A thread that is ending cannot poll either: tokio's local values may be gone.
    if !has_context() {
        return Err(ConfigError::InAsyncCode);
    }
    let mut context = Context::from_waker(Waker::noop());
    // Dropping it restores the whole budget.
    let Poll::Ready(_first) = poll_proceed(&mut context) else {
        return Err(ConfigError::InAsyncCode);
    };
    for _ in 0..BEYOND_ANY_BUDGET {
        match poll_proceed(&mut context) {
            Poll::Ready(operation) => operation.made_progress(),
            Poll::Pending => return Err(ConfigError::InAsyncCode),
        }
    }
    Ok(())
}
