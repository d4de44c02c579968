//! What a workload shares with the simulation: its clock, its messages, and the leases to inspect.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorlock::LeaseHandle;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::store::{Write, WriteOutcome};

pub(crate) enum Message {
    Write(Write, oneshot::Sender<WriteOutcome>),
    /// The client has shut down.
    Done,
}

pub(crate) struct Outside {
    start: Instant,
    /// How long the client has been suspended, in milliseconds.
    slept: AtomicU64,
    outbox: Mutex<Vec<Message>>,
    /// By the index of the grant.
    leases: Mutex<BTreeMap<usize, LeaseHandle>>,
}

impl Outside {
    /// Must be called inside the client's runtime, whose clock it reads.
    pub(crate) fn new() -> Outside {
        Outside {
            start: Instant::now(),
            slept: AtomicU64::new(0),
            outbox: Mutex::default(),
            leases: Mutex::default(),
        }
    }

    /// Returns the plan's time in milliseconds, while the client runs.
    pub(crate) fn now(&self) -> u64 {
        self.start.elapsed().as_millis() as u64 + self.slept.load(Relaxed)
    }

    /// Returns the plan's time of an instant, in microseconds. After a suspension, it may be negative.
    pub(crate) fn moment(&self, instant: std::time::Instant) -> i64 {
        let start = self.start.into_std();
        let after = instant.saturating_duration_since(start).as_micros() as i64;
        let before = start.saturating_duration_since(instant).as_micros() as i64;
        after - before + (self.slept.load(Relaxed) * 1_000) as i64
    }

    pub(crate) fn sleep(&self, gap: u64) {
        self.slept.fetch_add(gap, Relaxed);
    }

    pub(crate) fn send(&self, message: Message) {
        self.outbox.lock().unwrap().push(message);
    }

    pub(crate) fn write(&self, write: Write) -> oneshot::Receiver<WriteOutcome> {
        let (reply, outcome) = oneshot::channel();
        self.send(Message::Write(write, reply));
        outcome
    }

    pub(crate) fn take_outbox(&self) -> Vec<Message> {
        std::mem::take(&mut self.outbox.lock().unwrap())
    }

    pub(crate) fn keep(&self, grant: usize, lease: LeaseHandle) {
        self.leases.lock().unwrap().insert(grant, lease);
    }

    pub(crate) fn let_go(&self, grant: usize) -> LeaseHandle {
        self.leases.lock().unwrap().remove(&grant).unwrap()
    }

    pub(crate) fn leases(&self) -> BTreeMap<usize, LeaseHandle> {
        self.leases.lock().unwrap().clone()
    }
}
