//! A handle to the tokio runtime on which a client was created. The client's connections, renewals and key deletions run there.

use std::net;
use std::ops::Deref;
use std::panic::catch_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::runtime::Handle;

/// Why a client cannot use the current runtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unfit {
    /// The caller is not inside a tokio runtime.
    Missing,
    /// The runtime was built without calling this builder method.
    BuiltWithout(&'static str),
}

/// A runtime handle that also tracks whether the runtime has shut down.
#[derive(Clone, Debug)]
pub(crate) struct Runtime(Arc<Shared>);

/// Behind a single `Arc`, because every timer clones the `Runtime`.
#[derive(Debug)]
struct Shared {
    handle: Handle,
    has_ended: Arc<AtomicBool>,
}

impl Runtime {
    /// Returns the current runtime, which must have timers.
    pub(crate) fn current() -> Result<Runtime, Unfit> {
        let handle = Handle::try_current().map_err(|_| Unfit::Missing)?;
        if !has_timers() {
            return Err(Unfit::BuiltWithout("enable_time"));
        }
        Ok(Runtime(Arc::new(Shared {
            handle,
            has_ended: Arc::default(),
        })))
    }

    /// Returns the current runtime, which must have timers and I/O.
    pub(crate) fn current_with_io() -> Result<Runtime, Unfit> {
        let runtime = Runtime::current()?;
        if !has_io() {
            return Err(Unfit::BuiltWithout("enable_io"));
        }
        Ok(runtime)
    }

    /// Spawns `work`. When `work` completes, or is dropped because the runtime shuts down, marks the runtime as ended and calls `on_end`.
    pub(crate) fn watch(
        &self,
        work: impl Future<Output = ()> + Send + 'static,
        on_end: impl Fn() + Send + 'static,
    ) {
        let guard = ShutdownGuard {
            has_ended: self.0.has_ended.clone(),
            on_end,
        };
        self.0.handle.spawn(async move {
            work.await;
            drop(guard);
        });
    }

    /// Returns whether the caller is running on this runtime, and the runtime has not shut down. Only then can tokio's timers be used.
    pub(crate) fn is_current(&self) -> bool {
        // A handle can still be entered after its runtime has shut down.
        Handle::try_current().is_ok_and(|current| current.id() == self.0.handle.id())
            && !self.0.has_ended.load(SeqCst)
    }
}

impl Deref for Runtime {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.0.handle
    }
}

/// Detects that a runtime shuts down. tokio drops its tasks before it stops its timers, so this guard is dropped before polling a
/// timer would panic.
struct ShutdownGuard<F: Fn()> {
    has_ended: Arc<AtomicBool>,
    on_end: F,
}

impl<F: Fn()> Drop for ShutdownGuard<F> {
    fn drop(&mut self) {
        self.has_ended.store(true, SeqCst);
        (self.on_end)();
    }
}

/// Returns whether the current runtime has timers. tokio has no query for this, so create a timer and catch the panic.
fn has_timers() -> bool {
    catch_unwind(|| drop(tokio::time::sleep(Duration::ZERO))).is_ok()
}

/// Returns whether the current runtime has an I/O driver, by registering a socket and catching the panic.
fn has_io() -> bool {
    // Simulated connections are streams in memory, which need no I/O driver.
    #[cfg(feature = "simulation")]
    if super::host::is_simulated() {
        return true;
    }
    let Ok(socket) = net::UdpSocket::bind((net::Ipv4Addr::LOCALHOST, 0)) else {
        // Without a socket there is no way to check. A missing driver then shows when the client connects.
        return true;
    };
    if socket.set_nonblocking(true).is_err() {
        return true;
    }
    catch_unwind(|| drop(UdpSocket::from_std(socket))).is_ok()
}
