//! Decides on which thread a *report* is made: a log line, the end of a span, or a metric. Reports run the
//! user's `tracing` subscriber or metrics recorder. In two cases, a background thread makes them:
//!
//! * The caller must not wait. A subscriber can block for ever, for example on a locked stdout, and the timer
//!   thread and the second client keep leases alive for a program that is blocked already (L17).
//! * The caller may be a destructor on a thread that exits. A subscriber or a recorder panics once its thread-local
//!   values are destroyed. A destructor cannot detect that state, but it then has no current runtime.
//!
//! The client's runtime would not do, because it may have ended, or may not be driven.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, mpsc};
use std::thread::{self, LocalKey};
use std::time::Duration;
use std::{mem, panic};

use tokio::runtime::Handle;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, callsite, dispatcher};

use super::fork::PerProcess;
use super::mutex::lock;

/// The thread exits after this long without a report.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// While this many reports wait for a blocked subscriber, further lines and samples are dropped.
const MAX_QUEUED: usize = 100_000;

type Report = Box<dyn FnOnce() + Send>;

static QUEUE: PerProcess<Queue> = PerProcess::new();

#[derive(Default)]
struct Queue {
    /// `None` while no thread runs.
    sender: Mutex<Option<mpsc::Sender<Report>>>,
    length: AtomicUsize,
}

// These have no destructors, so they can be read while the thread exits.
thread_local! {
    static IS_IN_CALL: Cell<bool> = const { Cell::new(false) };
    static MUST_NOT_WAIT: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether this thread may call the subscriber and the recorder.
pub(crate) fn may_wait() -> bool {
    !MUST_NOT_WAIT.get()
}

/// Runs `work`, and leaves all its reports to the background thread.
pub(crate) fn without_waiting<T>(work: impl FnOnce() -> T) -> T {
    with_flag(&MUST_NOT_WAIT, work)
}

/// Returns the main function of a new thread that runs `work`. If this thread must not wait, neither does the new one. That
/// thread then has no subscriber, because other crates, such as rustls, would call it directly.
pub(crate) fn for_new_thread(work: impl FnOnce() + Send) -> impl FnOnce() + Send {
    let may_wait = may_wait();
    move || {
        if may_wait {
            return work();
        }
        // Setting any subscriber would end the fallback to the crate `log`, for the whole process.
        if dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
            return without_waiting(work);
        }
        dispatcher::with_default(&Dispatch::none(), || without_waiting(work));
        // `tracing` turns a line off for all threads, if the first thread that reaches it has no subscriber.
        callsite::rebuild_interest_cache();
    }
}

/// Runs a call that is no destructor. Its reports are made on this thread, so that an exit of the process cannot lose them.
pub(crate) fn at_once<T>(call: impl FnOnce() -> T) -> T {
    with_flag(&IS_IN_CALL, call)
}

fn with_flag<T>(flag: &'static LocalKey<Cell<bool>>, work: impl FnOnce() -> T) -> T {
    struct Restore(&'static LocalKey<Cell<bool>>, bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            self.0.set(self.1);
        }
    }
    let _restore = Restore(flag, flag.replace(true));
    work()
}

/// Runs `report` at once, or on the background thread if this thread must not wait or may be exiting.
pub(crate) fn safely(report: impl FnOnce() + Send + 'static) {
    if may_wait() && (IS_IN_CALL.get() || Handle::try_current().is_ok()) {
        report();
    } else {
        hand_over(Box::new(report));
    }
}

/// Runs `report` on the background thread, or drops it if too many reports wait there. So the report must own
/// nothing whose destructor calls the subscriber or the recorder.
pub(crate) fn later(report: impl FnOnce() + Send + 'static) {
    if QUEUE.get().length.load(Relaxed) < MAX_QUEUED {
        hand_over(Box::new(report));
    }
}

/// Runs `report` on the background thread, with this thread's subscriber.
pub(crate) fn hand_over(report: Report) {
    let subscriber = dispatcher::get_default(Dispatch::clone);
    let report: Report = Box::new(move || {
        // Setting any subscriber would end the fallback to the crate `log`, for the whole process.
        if subscriber.is::<NoSubscriber>() {
            report();
        } else {
            dispatcher::with_default(&subscriber, report);
        }
    });
    let queue = QUEUE.get();
    let mut reports = lock(&queue.sender);
    let sender = reports.get_or_insert_with(|| {
        let (sender, receiver) = mpsc::channel();
        let thread = thread::Builder::new().name("quorlock-log".to_owned());
        let _ = thread.spawn(move || at_once(|| run_reports(queue, &receiver)));
        sender
    });
    queue.length.fetch_add(1, Relaxed);
    if let Err(unsent) = sender.send(report) {
        // The thread could not start. Dropping the report might close a span.
        mem::forget(unsent);
        queue.length.fetch_sub(1, Relaxed);
        *reports = None;
    }
}

fn run_reports(queue: &Queue, receiver: &mpsc::Receiver<Report>) {
    let run = |report: Report| {
        // A subscriber that panics must not cost the other reports.
        let _ = panic::catch_unwind(panic::AssertUnwindSafe(report));
        queue.length.fetch_sub(1, Relaxed);
    };
    while let Ok(report) = receiver.recv_timeout(IDLE_TIMEOUT) {
        run(report);
    }
    *lock(&queue.sender) = None;
    receiver.try_iter().for_each(run);
}
