//! The future that acquires a single lock.
//!
//! Under overload, most calls only wait for admission, and the workers contend for the allocator. So a call gets its large, boxed state
//! only once it is admitted. An `async` block in place of this type would be larger, and nest too deeply for the callers.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use futures_util::future::FutureExt;
use tokio::time::Instant;

use super::{LockRequest, One};
use crate::client::partitions::Partition;
use crate::error::AcquireError;
use crate::lock::acquire::AcquireCall;
use crate::lock::acquire::call::{Arrival, RunningCall};
use crate::lock::acquire::reentry::ScopeLeases;
use crate::lock::lease::Lease;
use crate::options::ConfigError;
use crate::request::admission::waiting::WaitingCall;
use crate::sys::heap::pin_in_place;
use crate::sys::metrics::OutcomeGuard;

#[allow(clippy::large_enum_variant, reason = "a waiting call needs no box")]
pub(super) enum Acquiring {
    New(LockRequest<One>),
    /// A new call that began at this time, and takes a lease of its own even within a scope.
    Unscoped(LockRequest<One>, Instant),
    Waiting(LockRequest<One>, WaitingCall, OutcomeGuard),
    Running(RunningCall),
    Failed,
}

impl Future for Acquiring {
    type Output = Result<Lease, AcquireError>;

    #[inline(never)]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        loop {
            if let Acquiring::Running(call) = this {
                return call.poll_unpin(cx);
            }
            *this = match std::mem::replace(this, Acquiring::Failed) {
                Acquiring::New(request) => match request.scope() {
                    Some(scope) => Acquiring::Running(request.acquire_in(scope, Instant::now())),
                    None => request.arrive(Instant::now(), cx.waker())?,
                },
                Acquiring::Unscoped(request, started) => request.arrive(started, cx.waker())?,
                Acquiring::Waiting(request, mut waiting, pending) => {
                    let Poll::Ready(admitted) = waiting.poll_unpin(cx) else {
                        *this = Acquiring::Waiting(request, waiting, pending);
                        return Poll::Pending;
                    };
                    let call = request.prepared(request.partition(), waiting.started())?;
                    drop(waiting);
                    Acquiring::Running(request.finish(call.resume(admitted, pending)?))
                }
                // As the future of an `async fn` does. To stay pending would hide the caller's mistake as a hang.
                Acquiring::Running(_) | Acquiring::Failed => {
                    panic!("an acquire was polled after it had returned")
                }
            };
        }
    }
}

impl LockRequest<One> {
    fn partition(&self) -> &Partition {
        self.redlock.partitions.of(&self.resources.0)
    }

    fn prepared(&self, partition: &Partition, started: Instant) -> Result<AcquireCall, ConfigError> {
        self.prepare(&self.resources.0, partition, self.settings(partition)?, started)
    }

    /// Returns the next stage of a new call.
    fn arrive(self, started: Instant, task: &Waker) -> Result<Acquiring, AcquireError> {
        let partition = self.redlock.begin_call(&self.resources.0)?;
        if partition.context.is_connecting() {
            return Ok(Acquiring::Running(Box::pin(async move {
                self.partition().context.connected().await;
                Acquiring::Unscoped(self, started).await
            })));
        }
        Ok(match self.prepared(partition, started)?.arrive(task)? {
            Arrival::Runs(call) => Acquiring::Running(self.finish(call)),
            Arrival::Waits(call, pending) => Acquiring::Waiting(self, call, pending),
        })
    }

    fn finish(self, call: RunningCall) -> RunningCall {
        pin_in_place(move || async move {
            let lease = self.redlock.acquires.of_one.run(call).await??;
            self.store_note(std::slice::from_ref(&lease)).await;
            Ok(lease)
        })
    }

    fn acquire_in(self, scope: ScopeLeases, started: Instant) -> RunningCall {
        Box::pin(async move {
            let partition = self.redlock.begin_connected(&self.resources.0).await?;
            let acquiring = Box::pin(scope.acquire(vec![self.prepared(partition, started)?]));
            let mut leases = self.redlock.acquires.of_several.run(acquiring).await??;
            self.store_note(&leases).await;
            Ok(leases.remove(0))
        })
    }
}
