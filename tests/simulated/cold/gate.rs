//! Stalls the runtime of a simulated client (L10). Times are in milliseconds.

use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use quorlock::simulation::simulate_stalls_on_this_thread;

/// Holds the tasks of one client back.
#[derive(Clone, Default)]
pub(super) struct Gate(Arc<Mutex<Option<Stall>>>);

struct Stall {
    since: u64,
    until: u64,
    tasks: Vec<Waker>,
}

/// Keeps a run's gates from the next run on this thread.
pub(super) struct Uninstall;

impl Drop for Uninstall {
    fn drop(&mut self) {
        simulate_stalls_on_this_thread(None);
    }
}

impl Gate {
    /// Applies to the clients that are created before the next await.
    pub(super) fn install(&self) {
        let gate = self.clone();
        simulate_stalls_on_this_thread(Some(Arc::new(move |cx| gate.poll(cx))));
    }

    pub(super) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let mut stall = self.0.lock().unwrap();
        let Some(stall) = &mut *stall else {
            return Poll::Ready(());
        };
        stall.tasks.push(cx.waker().clone());
        Poll::Pending
    }

    pub(super) fn close(&self, now: u64, length: u64) {
        self.0.lock().unwrap().get_or_insert(Stall {
            since: now,
            until: now + length,
            tasks: Vec::new(),
        });
    }

    pub(super) fn open_if_due(&self, now: u64) {
        let stall = self.0.lock().unwrap().take_if(|stall| stall.until <= now);
        stall.into_iter().flat_map(|it| it.tasks).for_each(Waker::wake);
    }

    pub(super) fn closed_for(&self, now: u64) -> Option<u64> {
        Some(now.saturating_sub(self.0.lock().unwrap().as_ref()?.since))
    }
}
