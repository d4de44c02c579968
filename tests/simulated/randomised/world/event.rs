//! The events of a run.

use crate::randomised::connections::{Answer, Call, Command, Delivery};
use crate::randomised::incarnation::IncarnationId;
use crate::randomised::plan::Trouble;
use crate::randomised::server::Incarnation;
use crate::randomised::store::{Write, WriteOutcome};

pub(crate) enum Event {
    Arrive(usize, Call),
    Answered(usize, Call, Answer, Option<i64>),
    Command(usize, Command),
    /// By client and server.
    Executed(usize, usize, Delivery),
    Lost {
        client: usize,
        server: usize,
        connection: u32,
    },
    /// Checks whether a connection hangs.
    Dispute(usize, Call),
    Dial {
        client: usize,
        server: usize,
    },
    Dialled {
        client: usize,
        server: usize,
        run: u32,
        sent_local: i64,
    },
    /// A client's next heartbeat is due (M3).
    Beat {
        client: usize,
        server: usize,
    },
    /// The heartbeat reaches the server. The client expects that incarnation, in that run.
    Beats {
        client: usize,
        server: usize,
        connection: u32,
        taken_for: Option<(IncarnationId, u32)>,
        sent_local: i64,
    },
    BeatEnded {
        client: usize,
        server: usize,
        connection: u32,
        found: Option<IncarnationId>,
        sent_local: i64,
    },
    Subscribe(usize, usize, u64),
    /// The client learns that it listens.
    Subscribed(usize, usize, u64),
    /// The client learns that it no longer listens.
    ListenersLost(usize, usize),
    Announced(usize, usize, u64, Vec<u8>),
    Write(usize, u64, Write),
    WriteOutcome(usize, u64, WriteOutcome),
    Trouble(Trouble),
    Restart {
        server: usize,
        incarnation: Incarnation,
    },
    Continue {
        server: usize,
        run: u32,
    },
    Mend {
        client: usize,
        server: usize,
    },
    Resume {
        client: usize,
    },
    Audit {
        client: usize,
    },
    /// The client's last phase begins.
    Finish {
        client: usize,
    },
    /// Only lets time pass.
    Tick,
}

impl Event {
    /// Returns the client that the event concerns; `None` for all.
    pub(super) fn client(&self) -> Option<usize> {
        match self {
            Event::Arrive(client, _)
            | Event::Answered(client, ..)
            | Event::Command(client, _)
            | Event::Executed(client, ..)
            | Event::Dispute(client, _)
            | Event::Subscribe(client, ..)
            | Event::Subscribed(client, ..)
            | Event::ListenersLost(client, ..)
            | Event::Announced(client, ..)
            | Event::Write(client, ..)
            | Event::WriteOutcome(client, ..)
            | Event::Lost { client, .. }
            | Event::Beat { client, .. }
            | Event::Beats { client, .. }
            | Event::BeatEnded { client, .. }
            | Event::Dial { client, .. }
            | Event::Dialled { client, .. }
            | Event::Mend { client, .. }
            | Event::Resume { client }
            | Event::Audit { client }
            | Event::Finish { client } => Some(*client),
            Event::Trouble(_) | Event::Restart { .. } | Event::Continue { .. } | Event::Tick => None,
        }
    }
}
