//! Lets destructors log, close spans and record histograms without a panic.
//!
//! A `tracing` subscriber or a metrics recorder panics once its thread-local values are destroyed. The destructor of another thread-local
//! value cannot detect that state, but it never has a current runtime. So outside a runtime, a background thread makes the report.
//! The client's runtime would not do, because it may have ended, or may not be driven.

use std::cell::Cell;
use std::sync::{Mutex, mpsc};
use std::time::Duration;
use std::{mem, thread};

use tokio::runtime::Handle;
use tracing::{Dispatch, dispatcher};

use super::mutex::lock;

/// The thread exits after this long without a report.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

type Report = Box<dyn FnOnce() + Send>;

/// `None` while no thread runs.
static REPORTS: Mutex<Option<mpsc::Sender<Report>>> = Mutex::new(None);

thread_local! {
    /// Has no destructor, so it can be read while the thread exits.
    static IS_IN_CALL: Cell<bool> = const { Cell::new(false) };
}

/// Runs `report` at once, or on the background thread if this thread may be exiting.
pub(crate) fn safely(report: impl FnOnce() + Send + 'static) {
    if IS_IN_CALL.get() || Handle::try_current().is_ok() {
        return report();
    }
    let subscriber = dispatcher::get_default(Dispatch::clone);
    hand_over(Box::new(move || {
        dispatcher::with_default(&subscriber, || at_once(report))
    }));
}

/// Runs a call that is no destructor. Its reports are made on this thread, so that an exit of the process cannot lose them.
pub(crate) fn at_once<T>(call: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_IN_CALL.set(self.0);
        }
    }
    let _restore = Restore(IS_IN_CALL.replace(true));
    call()
}

fn hand_over(report: Report) {
    let mut reports = lock(&REPORTS);
    let sender = reports.get_or_insert_with(|| {
        let (sender, receiver) = mpsc::channel();
        let thread = thread::Builder::new().name("quorlock-log".to_owned());
        let _ = thread.spawn(move || run_reports(&receiver));
        sender
    });
    if let Err(unsent) = sender.send(report) {
        // The thread has panicked, or could not start. Dropping the report might close a span.
        mem::forget(unsent);
        *reports = None;
    }
}

fn run_reports(receiver: &mpsc::Receiver<Report>) {
    while let Ok(report) = receiver.recv_timeout(IDLE_TIMEOUT) {
        report();
    }
    *lock(&REPORTS) = None;
    receiver.try_iter().for_each(|report| report());
}
