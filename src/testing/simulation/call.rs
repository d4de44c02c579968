//! Polls a custom node's future in a task, which answers the caller as the task of a Redis connection does.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use futures_util::future::{BoxFuture, FutureExt};
use tokio_util::sync::CancellationToken;

use crate::request::key::Dependent;
use crate::request::{Answer, Responder};
use crate::sys::mutex::lock;
use crate::sys::runtime::Runtime;

/// One request to a custom node.
pub(super) struct Call {
    /// Outside the task, because the node's future must be gone before its key's deletion is sent, and
    /// aborting a task drops its future only later.
    future: Mutex<Option<BoxFuture<'static, (Responder, Answer)>>>,
    cancelled: CancellationToken,
}

impl Call {
    /// Spawns the future that `ask` returns. It is dropped if the caller gives up, and for an acquire also
    /// before the key's deletion.
    pub(super) fn spawn(
        runtime: &Runtime,
        responder: Responder,
        ask: impl FnOnce(Responder) -> BoxFuture<'static, (Responder, Answer)>,
    ) {
        let tracked = responder
            .broadcast
            .tracked
            .clone()
            .filter(|_| responder.is_acquire());
        let call = Arc::new_cyclic(|call| {
            let call = call.clone();
            responder.on_abandon(move || {
                if let Some(call) = call.upgrade() {
                    Call::abandon(&call);
                }
            });
            Call {
                future: Mutex::new(Some(ask(responder))),
                cancelled: CancellationToken::new(),
            }
        });
        if let Some(tracked) = tracked {
            tracked.add_dependent(Arc::<Call>::downgrade(&call));
        }
        runtime.spawn(call.run());
    }

    async fn run(self: Arc<Self>) {
        let answered = poll_fn(|cx| {
            lock(&self.future)
                .as_mut()
                .map_or(Poll::Pending, |future| future.poll_unpin(cx))
        });
        let answered = self.cancelled.run_until_cancelled(answered).await;
        *lock(&self.future) = None;
        // Outside the mutex, because answering may run the caller's code.
        if let Some((responder, answer)) = answered {
            responder.answer(answer);
        }
    }

    /// Leaves a future that is being polled to the task, because that future may be waiting for the caller's
    /// lease.
    fn abandon(&self) {
        self.cancelled.cancel();
        if let Ok(mut future) = self.future.try_lock() {
            *future = None;
        }
    }
}

impl Dependent for Call {
    fn keys_given_up(&self) {
        self.cancelled.cancel();
        *lock(&self.future) = None;
    }
}
