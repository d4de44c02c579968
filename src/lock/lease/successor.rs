//! Lets a lease's owner wait for the client that has taken over the lease's renewal (L10).

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use crate::sys::mutex::lock;
use crate::sys::runtime::EndOfTasks;

/// How long an owner waits for the release by the other client. The process may exit right afterwards.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The other client, as the lease's owner sees it.
pub(super) struct Successor {
    end_of_tasks: EndOfTasks,
    has_work_ended: AtomicBool,
    /// Closes when the other client is done with the lease.
    done: Mutex<Receiver<()>>,
}

impl Successor {
    pub(super) fn new(end_of_tasks: EndOfTasks, done: Receiver<()>) -> Successor {
        Successor {
            end_of_tasks,
            has_work_ended: AtomicBool::new(false),
            done: Mutex::new(done),
        }
    }

    pub(super) fn has_work_ended(&self) -> bool {
        self.has_work_ended.load(SeqCst)
    }

    /// Records that the owner has given the lease up, and returns whether that means the end of the work. It does not while the
    /// runtime drops its tasks, because a task's blocking thread works on.
    pub(super) fn record_end(&self) -> bool {
        let has_work_ended = self.end_of_tasks.has_passed();
        self.has_work_ended.store(has_work_ended, SeqCst);
        has_work_ended
    }

    pub(super) fn wait_until_done(&self) {
        let _ = lock(&self.done).recv_timeout(RELEASE_TIMEOUT);
    }
}
