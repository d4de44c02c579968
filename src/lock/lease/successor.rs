//! Lets a lease's owner wait for the release by the second client, which renews the lease after the first client's runtime has ended (L10).
//! `predecessor.rs` has the second client's side.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use crate::sys::mutex::lock;
use crate::sys::runtime::EndOfTasks;

/// How long an owner blocks for the second client's release. The owner waits because the process may exit right afterwards.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The second client, as the lease's owner sees it.
pub(super) struct Successor {
    end_of_tasks: EndOfTasks,
    has_work_ended: AtomicBool,
    /// Closes when the second client is done with the lease.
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

    /// Records that the owner has given the lease up, and returns whether the work has certainly ended. That is not certain while the
    /// runtime is dropping its tasks, because a blocking thread that such a task has started may still be working.
    pub(super) fn record_end(&self) -> bool {
        let has_work_ended = self.end_of_tasks.has_passed();
        self.has_work_ended.store(has_work_ended, SeqCst);
        has_work_ended
    }

    pub(super) fn wait_until_done(&self) {
        let _ = lock(&self.done).recv_timeout(RELEASE_TIMEOUT);
    }
}
