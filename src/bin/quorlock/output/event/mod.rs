//! Events: what the tool reports while it works. `text.rs` has them for people, `json.rs` for programs.

mod json;
mod text;

use std::mem::discriminant;
use std::time::{Duration, Instant};

use quorlock::change::Step;
use quorlock::node::Reply;
use quorlock::{Holder, LeaseHandle, Lost, Occurrence, PeriodError, ReleaseOutcome, Votes};
use serde_json::Value;

/// Why a command cannot be signalled.
pub(crate) const NOT_OURS: &str =
    "it runs as another user (sudo?), which this user may not signal; run quorlock itself as that user";

/// How important an event is. The options set the least important that is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Weight {
    Error,
    Warning,
    /// Printed by default.
    Notice,
    /// With `-v`.
    Detail,
    /// With `-vv`.
    Trifle,
}

#[derive(Debug)]
pub(crate) enum Event<'a> {
    /// The lock cannot be acquired yet, for a new reason.
    Waiting {
        resource: &'a str,
        why: &'a Obstacle,
    },
    Acquired {
        lease: &'a LeaseHandle,
    },
    /// The period or key is done: the command is not run.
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
        /// How long this process did not run. `None` if it ran often enough.
        paused: Option<Duration>,
    },
    /// An operator breaks the lock, and waits until the command has been stopped.
    Broken {
        lease: &'a LeaseHandle,
    },
    /// The reaper has ended the command, because this process did not run in time.
    HeldUp {
        resource: &'a str,
    },
    /// All processes of the command have ended.
    Stopped {
        killed: bool,
    },
    /// Processes of the command are left after KILL.
    NotStopped {
        /// `false` if they belong to another user, so that no signal reached them.
        ours: bool,
    },
    /// The command has not succeeded, so its period or key is not done.
    NotDone {
        resource: &'a str,
        occurrence: &'a Occurrence,
        attempts_left: Option<u8>,
        /// Whether the command's exit code is 0 anyway.
        is_unnoticed: bool,
    },
    /// The command has ended with 0, but no quorum of nodes has marked the period as done.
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
        /// `None` without fencing tokens.
        counters_expire_after: Option<Duration>,
    },
    Measuring {
        what: &'a str,
        part: usize,
        parts: usize,
    },
    /// A step of a change of the set of nodes.
    Changing(&'a Step),
    Log {
        weight: Weight,
        text: &'a str,
    },
    Failure {
        code: u8,
        message: &'a str,
        details: &'a Value,
    },
}

/// Why a lock cannot be acquired yet.
#[derive(Clone, Debug)]
pub(crate) enum Obstacle {
    Held(Votes, Option<Holder>),
    /// Too few nodes vote. Contains the reason, for people.
    NoQuorum(String),
    /// The restart guard leaves too many nodes out. Contains the whole sentence.
    Guard(String),
}

impl Obstacle {
    pub(crate) fn is_like(&self, other: &Obstacle) -> bool {
        discriminant(self) == discriminant(other)
    }
}

impl Event<'_> {
    pub(crate) fn weight(&self) -> Weight {
        match self {
            Event::Failure { .. }
            | Event::Lost { .. }
            | Event::Broken { .. }
            | Event::HeldUp { .. }
            | Event::NotStopped { .. }
            | Event::NotMarked { .. } => Weight::Error,
            Event::Released { outcome, .. } if **outcome != ReleaseOutcome::Released => Weight::Warning,
            Event::NotDone {
                is_unnoticed: true, ..
            } => Weight::Error,
            Event::Changing(_)
            | Event::NotDone { .. }
            | Event::Waiting { .. }
            | Event::Done { .. }
            | Event::Stopped { .. }
            | Event::Plan { .. } => Weight::Notice,
            Event::Acquired { .. }
            | Event::Started { .. }
            | Event::Released { .. }
            | Event::Measuring { .. } => Weight::Detail,
            Event::Renewed { .. } => Weight::Trifle,
            Event::Log { weight, .. } => *weight,
        }
    }
}

fn word(reply: Reply) -> &'static str {
    match reply {
        Reply::Granted { .. } => "granted",
        Reply::Raised { .. } => "raised",
        Reply::Held { .. } => "held",
        Reply::Extended => "extended",
        Reply::Released { .. } => "released",
        Reply::Mark { .. } => "mark",
        Reply::Announced => "announced",
        Reply::Missing => "missing",
        Reply::Foreign => "taken_over",
        _ => "other",
    }
}
