//! The record of a run: grants, counts and violations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use quorlock::change::AgreedView;

/// How a lease ended that was not lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Released,
    Dropped,
    /// Leaked, as if its process had died.
    Forgotten,
}

/// A time in which a client did not run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The machine was suspended, so its monotonic clock stood still.
    pub(crate) suspended: bool,
}

/// One lease, in true time: milliseconds, unless a field says microseconds.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    pub(crate) client: usize,
    pub(crate) owner: quorlock::node::OwnerToken,
    pub(crate) resource: usize,
    pub(crate) token: Option<u64>,
    pub(crate) is_reader: bool,
    pub(crate) permit: Option<usize>,
    /// When the acquire was called, and when it returned.
    pub(crate) began: u64,
    pub(crate) returned: u64,
    /// How far after its send a request can set the deadline, in microseconds.
    pub(crate) validity_micros: i64,
    /// The last deadline seen, in microseconds.
    pub(crate) deadline: i64,
    /// Whether the deadline has ever moved to an earlier time.
    pub(crate) lowered: bool,
    pub(crate) ended: Option<(u64, End)>,
    /// When the loss was reported, and whether the reason was that a server's clock jumped forward.
    pub(crate) lost: Option<(u64, bool)>,
}

impl Grant {
    /// Returns whether the two must not hold one resource together.
    pub(crate) fn excludes(&self, other: &Grant) -> bool {
        !(self.is_reader && other.is_reader) && self.permit == other.permit
    }

    pub(crate) fn see(&mut self, deadline: i64) {
        self.lowered |= deadline < self.deadline;
        self.deadline = deadline;
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Tally(pub(crate) BTreeMap<&'static str, u64>);

impl Tally {
    pub(crate) fn count(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }
}

#[derive(Debug, Default)]
pub(crate) struct Records {
    pub(crate) grants: Vec<Grant>,
    pub(crate) tally: Tally,
    /// The clients and times of cancelled acquires.
    pub(crate) cancelled: BTreeSet<(usize, u64)>,
    /// The clients that have leaked a lease.
    pub(crate) leaky: BTreeSet<usize>,
    /// The views that were installed on any server, in the order in which that first happened.
    pub(crate) views: Vec<Arc<AgreedView>>,
    /// Whether data loss has left a quorum of an old node list without any record of a membership change. The design does not
    /// guarantee exclusion then (N, "Limits").
    pub(crate) change_is_forgotten: bool,
    pub(crate) violations: Vec<String>,
    /// Whether a server has lost data so far, or clients have had to assume so.
    pub(crate) has_lost_data: bool,
}

impl Records {
    pub(crate) fn violated(&mut self, what: String) {
        if self.violations.len() < 20 {
            self.violations.push(what);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Recorder(Mutex<Records>);

impl Recorder {
    pub(crate) fn records(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap()
    }
}
