//! The future that acquires a single lock.
//!
//! Under overload, most calls only wait for admission, and the workers contend for the allocator. So a call gets its large, boxed state
//! only once it is admitted. An `async` block in place of this type would be larger, and nest too deeply for the callers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::future::FutureExt;
use tokio::time::Instant;

use super::{LockRequest, One};
use crate::client::partitions::Partition;
use crate::error::AcquireError;
use crate::lock::acquire::AcquireCall;
use crate::lock::acquire::call::RunningCall;
use crate::lock::acquire::reentry::ScopeLeases;
use crate::lock::lease::Lease;
use crate::lock::waiting::EarlyExit;
use crate::request::admission::Admission;
use crate::request::admission::waiting::WaitingCall;
use crate::sys::heap::pin_in_place;
use crate::sys::metrics::OutcomeGuard;

#[allow(clippy::large_enum_variant, reason = "a waiting call needs no box")]
pub(super) enum Acquiring {
    New(LockRequest<One>),
    /// A new call that began at this time, and takes a lease of its own even within a scope.
    Unscoped(LockRequest<One>, Instant, Option<Arc<EarlyExit>>),
    /// The call waits in the backlog for its admission. The guard times the call for the metrics.
    InBacklog(
        LockRequest<One>,
        WaitingCall,
        OutcomeGuard,
        Option<Arc<EarlyExit>>,
    ),
    Running(RunningCall),
    /// `poll` has taken the stage out to compute the next one. This value stays if that step fails.
    Taken,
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
            *this = match std::mem::replace(this, Acquiring::Taken) {
                Acquiring::New(request) => match request.scope() {
                    Some(scope) => Acquiring::Running(request.acquire_in_scope(scope, Instant::now())),
                    None => request.admit_new_call(Instant::now(), None, cx.waker())?,
                },
                Acquiring::Unscoped(request, started, early_exit) => {
                    request.admit_new_call(started, early_exit, cx.waker())?
                }
                Acquiring::InBacklog(request, mut waiting, metric, early_exit) => {
                    let Poll::Ready(admitted) = waiting.poll_unpin(cx) else {
                        *this = Acquiring::InBacklog(request, waiting, metric, early_exit);
                        return Poll::Pending;
                    };
                    let (resource, partition) = (&request.resources.0, request.partition());
                    let call = request.build_call(
                        resource,
                        partition,
                        request.settings(partition)?,
                        waiting.started(),
                    )?;
                    drop(waiting);
                    match admitted {
                        Ok(admission) => request.start_call(call, Some(admission), Some(metric), early_exit),
                        Err(shed) => return Poll::Ready(Err(call.shed(shed, metric))),
                    }
                }
                // As the future of an `async fn` does. To stay pending would hide the caller's mistake as a hang.
                Acquiring::Running(_) | Acquiring::Taken => {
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

    /// Starts a new call if the nodes have room for it. Otherwise puts the call into the backlog, or sheds it (O1).
    fn admit_new_call(
        self,
        started: Instant,
        early_exit: Option<Arc<EarlyExit>>,
        task: &Waker,
    ) -> Result<Acquiring, AcquireError> {
        let partition = self.redlock.partition_for_call(&self.resources.0)?;
        if partition.context.is_connecting() {
            return Ok(Acquiring::Running(Box::pin(async move {
                self.partition().context.connected().await;
                Acquiring::Unscoped(self, started, early_exit).await
            })));
        }
        let call = self.build_call(&self.resources.0, partition, self.settings(partition)?, started)?;
        let admission = call.context.admission.try_admit(1);
        // A task behind this client's holder or waiters sends nothing yet, so it needs no admission.
        if admission.is_some() || call.is_behind_own_tasks() {
            return Ok(self.start_call(call, admission, None, early_exit));
        }
        // `call` is many times larger than a place in the backlog, so it is dropped, and built again after the wait.
        let (waiting, metric) = call.join_backlog(task)?;
        Ok(Acquiring::InBacklog(self, waiting, metric, early_exit))
    }

    /// Returns the stage that runs the call, and then stores the lease's note. The call is registered with the
    /// client, so that a shutdown can end it (L3). `metric` is that of a call that has waited in the backlog.
    #[inline(always)]
    fn start_call(
        self,
        mut call: AcquireCall,
        admission: Option<Admission>,
        metric: Option<OutcomeGuard>,
        early_exit: Option<Arc<EarlyExit>>,
    ) -> Acquiring {
        call.retry.early_exit = early_exit;
        let running = call.run_to_answer(admission, metric);
        Acquiring::Running(pin_in_place(move || async move {
            let lease = self.redlock.acquires.of_one.run(running).await??;
            self.store_note(std::slice::from_ref(&lease)).await;
            Ok(lease)
        }))
    }

    fn acquire_in_scope(self, scope: ScopeLeases, started: Instant) -> RunningCall {
        Box::pin(async move {
            let partition = self.redlock.begin_connected(&self.resources.0).await?;
            let calls =
                vec![self.build_call(&self.resources.0, partition, self.settings(partition)?, started)?];
            let acquiring = Box::pin(scope.acquire(calls));
            let mut leases = self.redlock.acquires.of_several.run(acquiring).await??;
            self.store_note(&leases).await;
            Ok(leases.remove(0))
        })
    }
}
