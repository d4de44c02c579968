//! The testbed's own thread and tokio runtime.
//!
//! All of the testbed's I/O and timers run on this thread, so they keep working if the caller blocks its
//! thread, pauses its tokio clock or drops its runtime. An operation completes even if the caller drops its
//! future.

use std::{future::Future, io, pin::Pin, sync::mpsc, thread, time::Duration};

use tokio::{runtime, sync::oneshot};

use super::error::TestbedError;

/// A `BoxFuture` that is also `Sync`, because callers may rely on that in the future of a public call.
pub(super) type SyncBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;

/// Owns the background thread. Dropping this value cancels all tasks on the thread, and joins the thread.
#[derive(Debug)]
pub(crate) struct Background {
    handle: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

/// A handle for running tasks on the background thread.
#[derive(Clone, Debug)]
pub(crate) struct Handle(runtime::Handle);

impl Background {
    pub(crate) fn start() -> Result<Background, TestbedError> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (started, ready) = mpsc::channel();
        let body = move || match runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = started.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
                runtime.shutdown_timeout(Duration::from_secs(3));
            }
            Err(error) => {
                let _ = started.send(Err(error));
            }
        };
        let thread = thread::Builder::new()
            .name("quorlock-testbed".into())
            .spawn(body)
            .map_err(TestbedError::system("start the testbed's thread"))?;
        let handle = ready
            .recv()
            .unwrap_or_else(|_| Err(io::Error::other("the thread ended")))
            .map_err(TestbedError::system("start the testbed's runtime"))?;
        Ok(Background {
            handle: Handle(handle),
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join(); // if the thread panicked, the panic hook has already printed the message
        }
    }
}

impl Handle {
    /// Runs `work` on the background thread, and waits for its result. `work` continues even if this future
    /// is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, TestbedError>> + Send + 'static,
    ) -> Result<T, TestbedError> {
        self.0.spawn(work).await.unwrap_or(Err(TestbedError::Ended))
    }

    /// Runs `work` on the background thread, without waiting for it.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(work);
    }

    /// Enters the background runtime, so that synchronous code can create tokio sockets that are registered
    /// with it.
    pub(crate) fn enter(&self) -> runtime::EnterGuard<'_> {
        self.0.enter()
    }
}

/// Runs `work` on the blocking thread pool, so that it does not stall the background thread. Call this on the
/// background thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, TestbedError> + Send + 'static,
) -> Result<T, TestbedError> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or(Err(TestbedError::Ended))
}
