//! Describes an outage, and the job that meets it.

use std::fmt;
use std::time::Duration;

pub(super) const LONGEST_OUTAGE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Deployment {
    OneServer,
    ThreeMasters,
    Sentinel,
    Cluster,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Transport {
    Plain,
    Tls,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Distance {
    Near,
    /// A nearby proxy accepts connections at once, and a round trip behind it takes 150 ms.
    Far,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outage {
    /// Open connections are closed, and so is the port.
    Refused,
    /// Open and new connections are reset.
    Reset,
    /// Open and new connections stay silent, also after the outage.
    Swallowed,
    /// Open connections are closed. New connections stay silent, also after the outage.
    SwallowedHandshake,
    /// The servers are stopped, and answer everything afterwards.
    Frozen,
    /// Open connections are closed. New connections lead to a replica, and stay there.
    Replica,
}

/// What the job does when the outage begins.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Phase {
    Connecting,
    /// The job is in the queue, and the holder releases during the outage.
    Waiting,
    ReadingMark,
    /// Only a job with a limit of attempts has this phase.
    CountingAttempt,
    /// The job renews its lease, which then has the least time left.
    Holding,
    SettingMark,
    Releasing,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Caller {
    Tool,
    /// Calls `run_once` and `drain`.
    Program,
}

/// What the outage takes from an exchange that is under way. Frozen servers lose nothing.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Loss {
    Request,
    Reply,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Situation {
    pub(super) deployment: Deployment,
    pub(super) transport: Transport,
    pub(super) distance: Distance,
    pub(super) outage: Outage,
    pub(super) phase: Phase,
    pub(super) caller: Caller,
    pub(super) loss: Loss,
    pub(super) length: Duration,
}

impl Situation {
    /// Returns an outage of one second, of one nearby server without TLS.
    pub(super) fn new(outage: Outage, phase: Phase, caller: Caller) -> Situation {
        Situation {
            deployment: Deployment::OneServer,
            transport: Transport::Plain,
            distance: Distance::Near,
            outage,
            phase,
            caller,
            loss: Loss::Request,
            length: Duration::from_secs(1),
        }
    }

    /// Only a standalone address can lead to a replica without a fail-over.
    pub(super) fn is_feasible(&self) -> bool {
        self.outage != Outage::Replica || self.is_standalone()
    }

    pub(super) fn is_standalone(&self) -> bool {
        matches!(self.deployment, Deployment::OneServer | Deployment::ThreeMasters)
    }

    /// Returns the names of the values whose pairs the trial covers.
    pub(super) fn values(&self) -> [String; 6] {
        let values: [&dyn fmt::Debug; 6] = [
            &self.deployment,
            &self.transport,
            &self.distance,
            &self.outage,
            &self.phase,
            &self.caller,
        ];
        values.map(|value| format!("{value:?}"))
    }
}

impl fmt::Display for Situation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?} {:?}", self.values().join(" "), self.loss, self.length)
    }
}
