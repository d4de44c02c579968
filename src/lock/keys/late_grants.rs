//! Collects the grants of slow nodes, which arrive after a quorum has already granted the lock (A4).
//!
//! They matter only if a node's clock jumps forward: that node's key then expires early, and a slow node's key may keep the quorum.
//! Most acquires have slow nodes, so a task is spawned only if one of them fails, or if a node needs its future to be polled.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::FutureExt;
use tokio::runtime::Handle;

use crate::lock::round::{NodeBaseline, Outstanding, common_broadcast};
use crate::node::Reply;
use crate::sys::mutex::lock;

/// A node's grant that the attempt did not wait for.
#[derive(Clone, Copy)]
pub(crate) struct LateGrant {
    pub(crate) node: usize,
    /// How far the node's clock had jumped forward when the acquire was sent.
    pub(crate) clock_advanced: Duration,
}

/// The late grants of one acquire.
#[derive(Clone)]
pub(crate) struct LateGrants(Arc<Mutex<State>>);

struct State {
    outstanding: Vec<Outstanding>,
    baselines: Vec<NodeBaseline>,
    grants: Vec<LateGrant>,
    /// Wakes the task that polls `outstanding`, if there is one.
    waker: Waker,
}

/// Keeps the acquires of slow nodes going. Dropping it cancels those that are not sent yet.
pub(super) struct SlowAcquires(Option<LateGrants>);

impl LateGrants {
    /// Starts to collect the answers to the `outstanding` acquires.
    pub(super) fn collect(
        outstanding: Vec<Outstanding>,
        baselines: Vec<NodeBaseline>,
        runtime: &Handle,
    ) -> (LateGrants, SlowAcquires) {
        let broadcast = common_broadcast(&outstanding);
        let grants = LateGrants(Arc::new(Mutex::new(State {
            outstanding,
            baselines,
            grants: Vec::new(),
            waker: Waker::noop().clone(),
        })));
        match broadcast {
            Some(broadcast) => {
                let (grants, runtime) = (grants.clone(), runtime.clone());
                broadcast.on_end(move || {
                    if lock(&grants.0).take_answers().is_pending() {
                        grants.spawn(&runtime);
                    }
                });
            }
            None => grants.clone().spawn(runtime),
        }
        (grants.clone(), SlowAcquires(Some(grants)))
    }

    fn spawn(self, runtime: &Handle) {
        runtime.spawn(poll_fn(move |cx| {
            let mut state = lock(&self.0);
            state.waker.clone_from(cx.waker());
            state.take_answers()
        }));
    }

    /// Returns the grants that have arrived so far.
    pub(crate) fn received(&self) -> Vec<LateGrant> {
        let mut state = lock(&self.0);
        // A node's own future is left to the task, because it may need the runtime.
        if common_broadcast(&state.outstanding).is_some() {
            let _ = state.take_answers();
        }
        state.grants.clone()
    }
}

impl State {
    /// Records the grants that have arrived. Ready once all nodes have answered.
    fn take_answers(&mut self) -> Poll<()> {
        let mut cx = Context::from_waker(&self.waker);
        self.outstanding.retain_mut(|request| {
            let Poll::Ready((node, answer)) = request.poll_unpin(&mut cx) else {
                return true;
            };
            if matches!(answer, Ok(Reply::Granted { .. })) {
                let clock_advanced = self.baselines[node].clock_advanced;
                self.grants.push(LateGrant { node, clock_advanced });
            }
            false
        });
        if !self.outstanding.is_empty() {
            return Poll::Pending;
        }
        // The lease keeps this state for as long as it lasts, so free what is no longer needed.
        self.outstanding = Vec::new();
        self.baselines = Vec::new();
        std::mem::replace(&mut self.waker, Waker::noop().clone()).wake();
        Poll::Ready(())
    }
}

impl SlowAcquires {
    /// Lets the acquires continue without an owner.
    pub(super) fn detach(mut self) {
        self.0 = None;
    }
}

impl Drop for SlowAcquires {
    fn drop(&mut self) {
        if let Some(grants) = &self.0 {
            let mut state = lock(&grants.0);
            state.outstanding.clear();
            let _ = state.take_answers();
        }
    }
}
