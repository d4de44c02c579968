//! The events that the CLI reports on stderr while it runs.
//!
//! `text.rs` formats them as human-readable lines, and `json.rs` as JSON objects for `--json`.

mod json;
mod text;

use std::mem::discriminant;
use std::time::{Duration, Instant};

use quorlock::change::Step;
use quorlock::node::Reply;
use quorlock::{Holder, LeaseHandle, Lost, Occurrence, PeriodError, ReleaseOutcome, Votes};
use serde_json::Value;

/// The explanation and advice for a command that cannot be signalled because it runs as another user.
pub(crate) const OTHER_USER_ADVICE: &str =
    "it runs as another user (sudo?), which this user may not signal; run quorlock itself as that user";

/// The severity of an event, most important first. `--quiet` and `--verbose` set the lowest level that is
/// printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EventLevel {
    Error,
    Warning,
    /// Printed by default.
    Notice,
    /// Printed with `-v` or `--json`.
    Detail,
    /// Printed with `-vv`.
    Debug,
}

/// Something that the CLI reports on stderr.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    /// The CLI has started to wait for the lock, or the reason for the wait has changed.
    Waiting {
        resource: &'a str,
        why: &'a Obstacle,
    },
    Acquired {
        lease: &'a LeaseHandle,
    },
    /// The job has already completed for this `--once-per` period or `--once-for` key, so the command is
    /// skipped.
    Done {
        resource: &'a str,
        occurrence: &'a Occurrence,
    },
    Started {
        pid: u32,
    },
    Renewed {
        resource: &'a str,
        valid: Duration,
    },
    /// The lease is lost, or about to be. The command is being stopped.
    Lost {
        lost: &'a Lost,
        deadline: Instant,
        /// How long this process was suspended or starved of CPU. `None` if there was no significant pause.
        paused: Option<Duration>,
    },
    /// An operator has run `quorlock break`, which asks this holder to stop its command and release the lock.
    Broken {
        lease: &'a LeaseHandle,
    },
    /// This process stalled, so the reaper signalled the command before the lease could expire.
    Stalled {
        resource: &'a str,
    },
    /// All of the command's processes have exited after the lease was lost.
    Stopped {
        /// Whether this process sent SIGKILL.
        killed: bool,
        cause: StopCause,
    },
    /// Some of the command's processes are still running after SIGKILL.
    NotStopped {
        /// `false` if the processes belong to another user, so that they could not be signalled.
        is_same_user: bool,
    },
    /// The command failed or was interrupted, so its `--once-per` period or `--once-for` key is not recorded
    /// as done.
    NotDone {
        resource: &'a str,
        occurrence: &'a Occurrence,
        attempts_left: Option<u8>,
        /// Whether the command exited with 0 although it was interrupted, so that the exit code hides the
        /// problem.
        is_unnoticed: bool,
    },
    /// The command succeeded, but the completion mark could not be written to a quorum of nodes.
    NotMarked {
        resource: &'a str,
        occurrence: &'a Occurrence,
        why: &'a PeriodError,
    },
    Released {
        lease: &'a LeaseHandle,
        outcome: &'a ReleaseOutcome,
    },
    /// The load that `bench` will put on the nodes.
    Plan {
        keys: &'a str,
        nodes: usize,
        parts: usize,
        length: Duration,
        /// When any counter keys that the benchmark creates will expire. `None` if fencing tokens are
        /// disabled.
        counters_expire_after: Option<Duration>,
    },
    /// `bench` has started measurement number `part` of `parts`.
    Measuring {
        what: &'a str,
        part: usize,
        parts: usize,
    },
    /// `quorlock members` has reached the next step in changing the node set.
    Changing(&'a Step),
    Log {
        weight: EventLevel,
        text: &'a str,
    },
    Failure {
        code: u8,
        message: &'a str,
        details: &'a Value,
    },
}

/// What is known to have ended a command after its lease was lost.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StopCause {
    Term,
    Kill,
    /// The command may have finished by itself, or have handled a signal.
    Unknown,
}

/// Why a lock cannot be acquired yet.
#[derive(Clone, Debug)]
pub(crate) enum Obstacle {
    /// Another client holds the lock.
    Held {
        votes: Votes,
        holder: Option<Holder>,
        /// The number of older waiters.
        ahead: Option<usize>,
        remaining: Option<Duration>,
    },
    /// Too few nodes are available for a quorum. Contains a human-readable reason.
    NoQuorum(String),
    /// Too many nodes are in the restart guard. Contains the complete message.
    Guard(String),
}

impl Obstacle {
    /// Returns whether both obstacles are the same variant, ignoring their details.
    pub(crate) fn is_like(&self, other: &Obstacle) -> bool {
        discriminant(self) == discriminant(other)
    }
}

impl Event<'_> {
    pub(crate) fn weight(&self) -> EventLevel {
        match self {
            Event::Failure { .. }
            | Event::Lost { .. }
            | Event::Broken { .. }
            | Event::Stalled { .. }
            | Event::NotStopped { .. }
            | Event::NotMarked { .. } => EventLevel::Error,
            // `--quiet` must not hide a lasting consequence: a blocked lock, an overlap, or a job that stays undone.
            Event::Released { outcome, .. } if **outcome != ReleaseOutcome::Released => EventLevel::Error,
            Event::NotDone {
                is_unnoticed: true, ..
            }
            | Event::NotDone {
                attempts_left: Some(0),
                ..
            } => EventLevel::Error,
            Event::Changing(_)
            | Event::NotDone { .. }
            | Event::Waiting { .. }
            | Event::Done { .. }
            | Event::Stopped { .. }
            | Event::Plan { .. } => EventLevel::Notice,
            Event::Acquired { .. }
            | Event::Started { .. }
            | Event::Released { .. }
            | Event::Measuring { .. } => EventLevel::Detail,
            Event::Renewed { .. } => EventLevel::Debug,
            Event::Log { weight, .. } => *weight,
        }
    }
}

/// Returns the name of a node's reply, as used in both text and JSON output.
fn reply_name(reply: Reply) -> &'static str {
    match reply {
        Reply::Granted { .. } => "granted",
        Reply::Raised { .. } => "raised",
        Reply::Held { .. } => "held",
        Reply::Extended => "extended",
        Reply::Released { .. } => "released",
        Reply::Mark { .. } => "mark",
        Reply::Announced => "announced",
        Reply::Missing | Reply::Unchecked => "missing",
        Reply::Foreign => "taken_over",
        _ => "other",
    }
}
