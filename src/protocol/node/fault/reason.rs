//! [`Reason`]: why a connection has failed, as a message and as the [`Cause`]s that the client acts on (R5).
//!
//! A cause is set where the failure arises, and a message never implies one. `reason_tests.rs` lists which
//! causes each wrapper keeps.

use core::net::SocketAddr;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::{Advice, Fault};
use crate::protocol::set::poll::Master;

/// Docker and `ssh -L` accept a connection before they know whether a server listens behind their port.
const FORWARDED_PORT_HINT: &str = "if the port is forwarded (Docker, ssh), check that the server behind it runs, and check its `bind` setting";

/// Why a connection has failed, and what to do about it. Dereferences to the whole message.
#[derive(Clone, PartialEq, Eq)]
pub struct Reason(Arc<Details>);

#[derive(PartialEq, Eq)]
struct Details {
    /// What was found, followed by the advice.
    message: String,
    finding_len: usize,
    causes: Vec<Cause>,
    advice: Vec<Advice>,
}

/// Why a node is not connected. A fault can have several causes, or none of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The node is a hash slot that is migrating.
    SlotMoving,
    /// Nothing listens for the node: one address has refused, and every other has refused or is unroutable.
    Refused,
    /// All of a name's addresses have failed, and nothing listens at this socket address (T12).
    RefusedAt(SocketAddr),
    /// A connection attempt has used up its time, at any stage.
    ConnectTimeout,
    /// A connection attempt has timed out after the server had accepted it.
    TimeoutAfterAccept,
    /// A connection was given up only because it had stopped replying.
    Silence,
    /// A server has accepted the connection, and has not replied in time: the server is slow, or hangs. Includes [`Fault::Timeout`].
    SlowReply,
    /// A TLS alert that may be about the client's certificate, and that ends no wait for the node.
    HandshakeRefused,
    /// The provider of the node's credentials has failed. The sentinels' provider does not count.
    Credentials,
}

impl Cause {
    /// Returns whether the cause claims to be the whole explanation, so that any further finding voids it.
    fn is_exclusive(self) -> bool {
        matches!(self, Cause::Refused | Cause::TimeoutAfterAccept | Cause::Silence)
    }
}

/// What a connection attempt is waiting for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Stage {
    Discovery,
    Resolving,
    Credentials,
    #[default]
    Connecting,
    #[allow(dead_code, reason = "only builds with TLS enter it")]
    Tls,
    Reply,
    /// fred does not tell when the server has accepted the connection, so these two count as the later stage (T15).
    #[allow(dead_code, reason = "a build may have no carrier")]
    ConnectingOrTls,
    #[allow(dead_code, reason = "a build may have no carrier")]
    ConnectingOrReply,
}

impl Stage {
    fn activity(self) -> &'static str {
        match self {
            Stage::Discovery => "asking the sentinels or the cluster for the master",
            Stage::Resolving => "resolving the host name",
            Stage::Credentials => "fetching the credentials",
            Stage::Connecting => "connecting",
            Stage::Tls => "waiting for the TLS handshake",
            Stage::Reply => "waiting for the reply to the first commands",
            Stage::ConnectingOrTls => "connecting, or waiting for the TLS handshake",
            Stage::ConnectingOrReply => "connecting, or waiting for the reply to the first commands",
        }
    }
}

impl Reason {
    fn new(finding: String, causes: Vec<Cause>, all_advice: impl IntoIterator<Item = Advice>) -> Reason {
        let (finding_len, mut message) = (finding.len(), finding);
        let mut advice = Vec::new();
        for next in all_advice {
            // The failures in a list often have the same advice.
            if !advice.contains(&next) {
                let separator = if advice.is_empty() { ". What to do: " } else { ". " };
                message = format!("{message}{separator}{next}");
                advice.push(next);
            }
        }
        Reason(Arc::new(Details {
            message,
            finding_len,
            causes,
            advice,
        }))
    }

    pub(crate) fn caused_by(causes: impl IntoIterator<Item = Cause>, finding: impl Into<String>) -> Reason {
        Reason::new(finding.into(), Vec::from_iter(causes), [])
    }

    /// Joins the `parts`, and gives their advice and the `further` advice once, at the end.
    pub(crate) fn list(parts: &[Reason], causes: Vec<Cause>, further: &[Advice]) -> Reason {
        let findings = Vec::from_iter(parts.iter().map(Reason::finding));
        let advice = parts.iter().flat_map(Reason::advice).chain(further);
        Reason::new(findings.join("; "), causes, advice.copied())
    }

    /// Returns the message without the advice.
    pub fn finding(&self) -> &str {
        &self.0.message[..self.0.finding_len]
    }

    /// Returns the advice with which the message ends.
    pub fn advice(&self) -> &[Advice] {
        &self.0.advice
    }

    pub(crate) fn causes(&self) -> &[Cause] {
        &self.0.causes
    }

    /// Says whose failure this is. Only the node as a whole can be a moving slot.
    pub(crate) fn after(&self, subject: &str) -> Reason {
        let causes = self.causes().iter().filter(|cause| **cause != Cause::SlotMoving);
        let finding = format!("{subject}: {}", self.finding());
        Reason::new(finding, causes.copied().collect(), self.advice().to_vec())
    }

    /// Describes a connection that was lost for this reason. After a silence, the words "connection lost"
    /// would make the user look for a fault in the network.
    pub(super) fn describe_loss(&self) -> Reason {
        if self.causes().contains(&Cause::Silence) {
            self.clone()
        } else {
            self.after(super::CONNECTION_LOST)
        }
    }

    /// Adds a further finding and advice, which void the [exclusive](Cause::is_exclusive) causes.
    pub(crate) fn followed_by(&self, further: &str, advice: &[Advice]) -> Reason {
        let is_kept = |cause: &Cause| !cause.is_exclusive() && *cause != Cause::SlotMoving;
        let causes = self.causes().iter().copied().filter(is_kept);
        let finding = format!("{}{further}", self.finding());
        Reason::new(finding, causes.collect(), [self.advice(), advice].concat())
    }
}

impl From<String> for Reason {
    fn from(finding: String) -> Reason {
        Reason::caused_by([], finding)
    }
}

impl From<&str> for Reason {
    fn from(finding: &str) -> Reason {
        Reason::caused_by([], finding)
    }
}

impl Deref for Reason {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0.message
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self)
    }
}

impl fmt::Debug for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, formatter)
    }
}

/// What a socket's error says about the server. A variant with a text has the system's own words.
pub(crate) enum SocketFailure {
    /// This host has no route to the address, as with `::1` where IPv6 is off.
    Unroutable(String),
    Refused,
    /// The server may be there, as after a timeout.
    Other(String),
}

impl From<SocketFailure> for Reason {
    fn from(failure: SocketFailure) -> Reason {
        match failure {
            SocketFailure::Refused => Reason::caused_by([Cause::Refused], "Connection refused"),
            SocketFailure::Unroutable(text) | SocketFailure::Other(text) => text.into(),
        }
    }
}

impl Fault {
    pub(crate) fn has_cause(&self, cause: Cause) -> bool {
        match self {
            Fault::Disconnected { reason } => reason.causes().contains(&cause),
            Fault::Timeout { .. } => cause == Cause::SlowReply,
            _ => false,
        }
    }

    /// Returns the fault's message, with its causes and advice, as a part of a longer reason.
    pub(crate) fn to_reason(&self) -> Reason {
        match self {
            Fault::Disconnected { reason } => reason.after(super::NOT_CONNECTED),
            Fault::ConnectionLost { reason } => reason.describe_loss(),
            other => other.to_string().into(),
        }
    }

    pub(crate) fn slot_moving() -> Fault {
        let finding = "the slot is moving to another master; if that lasts, let redis-cli --cluster fix finish the move";
        Fault::disconnected(Reason::caused_by([Cause::SlotMoving], finding))
    }

    /// Returns the fault of a server that is not the master that the sentinels monitor (G2).
    pub(crate) fn unmonitored_server() -> Fault {
        Fault::disconnected(
            "the address leads to another server than the one that the sentinels monitor (another run id)",
        )
    }

    pub(crate) fn timed_out(stage: Stage) -> Fault {
        let mut causes = vec![Cause::ConnectTimeout];
        match stage {
            Stage::Discovery | Stage::Resolving | Stage::Credentials | Stage::Connecting => {}
            Stage::Tls | Stage::ConnectingOrTls => causes.push(Cause::TimeoutAfterAccept),
            Stage::Reply | Stage::ConnectingOrReply => {
                causes.extend([Cause::TimeoutAfterAccept, Cause::SlowReply])
            }
        }
        Fault::disconnected(Reason::caused_by(
            causes,
            format!("timed out while {}", stage.activity()),
        ))
    }

    pub(crate) fn silence() -> Fault {
        Fault::disconnected(Reason::caused_by(
            [Cause::Silence, Cause::SlowReply],
            "no answer for too long",
        ))
    }

    /// Returns the fault of a request that was in flight when this client ended the connection for `reason`.
    pub(crate) fn given_up(reason: &Reason) -> Fault {
        const GIVEN_UP: &str = "given up by this client";
        if !reason.causes().contains(&Cause::Silence) {
            return Fault::connection_lost(reason.after(GIVEN_UP));
        }
        let finding = format!("{}, so the connection was {GIVEN_UP}", reason.finding());
        Fault::connection_lost(Reason::new(
            finding,
            reason.causes().to_vec(),
            reason.advice().to_vec(),
        ))
    }

    /// Returns the timeout instead of this fault, if the request's connection was given up for its silence,
    /// and the request has `waited` for its whole `timeout`.
    ///
    /// The client gives up a silent connection after its longest request timeout (T4), so both timers are
    /// often due together. The answer must not depend on which of them is noticed first.
    pub(crate) fn or_timeout(self, waited: Duration, timeout: Duration) -> Fault {
        match &self {
            Fault::ConnectionLost { reason }
                if waited >= timeout && reason.causes().contains(&Cause::Silence) =>
            {
                Fault::Timeout { after: timeout }
            }
            _ => self,
        }
    }

    /// A Unix socket that this user may not open.
    #[cfg(unix)]
    pub(crate) fn socket_denied() -> Fault {
        Fault::disconnected(Reason::new(
            "Permission denied".into(),
            Vec::new(),
            [Advice::AllowSocket],
        ))
    }

    /// An alert can follow a request, so the fault is `ConnectionLost` until [`into_disconnected`](Self::into_disconnected).
    #[allow(dead_code, reason = "only builds with TLS call it")]
    pub(crate) fn handshake_refused(alert: &str) -> Fault {
        let finding = format!("the server refuses the TLS handshake {alert}");
        Fault::connection_lost(Reason::caused_by([Cause::HandshakeRefused], finding))
    }

    /// Turns `ConnectionLost` into `Disconnected`. For callers that had no lock request in flight, so that the failure
    /// cannot have left a key on the server.
    pub(crate) fn into_disconnected(self) -> Fault {
        match self {
            Fault::ConnectionLost { reason } => Fault::Disconnected { reason },
            other => other,
        }
    }

    /// Names `server` in a fault of connecting, of TLS or of the protocol. The kind stays, because it decides the exit code.
    pub(crate) fn at_server(self, server: &str) -> Fault {
        match self {
            Fault::Disconnected { reason } => Fault::disconnected(reason.after(server)),
            Fault::Tls { reason } => Fault::Tls {
                reason: format!("{server}: {reason}").into(),
            },
            Fault::Protocol { detail } => Fault::protocol(format!("{server}: {detail}")),
            other => other,
        }
    }

    /// Says in a failure to connect which `mapping` has led to the address: an entry of the address map, or a name's last address.
    pub(crate) fn at_mapping(self, mapping: Option<&str>) -> Fault {
        match (mapping, &self) {
            (Some(mapping), Fault::Disconnected { .. } | Fault::Tls { .. }) => self.at_server(mapping),
            _ => self,
        }
    }

    /// Blames only the present `master` of a Sentinel group or a slot. A failover may follow, so the node as a whole has not
    /// [refused](Cause::Refused).
    pub(crate) fn confined_to_master(self, master: &Master) -> Fault {
        let origin = match &master.announced_by {
            Some(announcer) => format!(" (address announced by {announcer})"),
            None => String::new(),
        };
        match self {
            Fault::Disconnected { reason } => {
                let named = reason.after(&format!("its master {master}"));
                Fault::disconnected(named.followed_by(&origin, &[Advice::MakeReachable]))
            }
            other => other.at_server(&format!("its master {master}{origin}")),
        }
    }

    /// Explains a poll that lacks a majority only because the client remembers more peers than there are (G1).
    pub(crate) fn while_forgetting_peers(self) -> Fault {
        match self {
            Fault::Disconnected { reason } => {
                let hint = "; this wait ends by itself within a minute, when this client stops counting the \
                            servers that the others no longer list";
                Fault::disconnected(reason.followed_by(hint, &[]))
            }
            other => other,
        }
    }

    /// Explains a connection without TLS that has failed during its first commands. A forwarded port without a
    /// server closes such a connection, and so do a TLS port and a proxy that lacks a command.
    pub(crate) fn during_plain_text_login(self) -> Fault {
        match self {
            Fault::Disconnected { reason } => {
                let hint = format!(
                    " during the first commands; {FORWARDED_PORT_HINT}; if the port is for TLS, write rediss://; \
                     a proxy must pass on every command"
                );
                Fault::disconnected(reason.followed_by(&hint, &[]))
            }
            other => other,
        }
    }

    /// Returns the fault of a port that has ended the TLS handshake without an alert.
    #[allow(dead_code, reason = "only builds with TLS call it")]
    pub(crate) fn closed_during_handshake() -> Fault {
        Fault::connection_lost(format!(
            "the connection was closed during the TLS handshake; {FORWARDED_PORT_HINT}"
        ))
    }
}

/// Returns the reason for a host name of which every socket address has failed.
pub(crate) fn of_addresses(mut failures: Vec<(SocketAddr, SocketFailure)>) -> Reason {
    // The failure that decides comes last.
    failures.sort_by_key(|(_, failure)| match failure {
        SocketFailure::Unroutable(_) => 0,
        SocketFailure::Refused => 1,
        SocketFailure::Other(_) => 2,
    });
    let is_refused = matches!(failures.last(), Some((_, SocketFailure::Refused)));
    let mut causes = Vec::from_iter(is_refused.then_some(Cause::Refused));
    let mut parts = Vec::new();
    for (address, failure) in failures {
        if matches!(failure, SocketFailure::Refused) {
            causes.push(Cause::RefusedAt(address));
        }
        parts.push(Reason::from(failure).after(&address.to_string()));
    }
    Reason::list(&parts, causes, &[])
}

/// Describes each of the sentinels or cluster masters that has failed, those that have refused first.
pub(crate) fn list_servers(failures: &[(String, &Fault)]) -> Vec<Reason> {
    let mut parts = Vec::from_iter(
        failures
            .iter()
            .map(|(server, fault)| fault.to_reason().after(server)),
    );
    parts.sort_by_cached_key(|part| (!part.causes().contains(&Cause::Refused), part.to_string()));
    parts.dedup();
    parts
}

/// Returns the fault of a poll that has confirmed no master. With `advice`, the node never counts as [refused](Cause::Refused): a
/// server that has answered is then at fault, or has announced the others.
pub(crate) fn of_poll(findings: Vec<String>, failures: &[(String, &Fault)], advice: &[Advice]) -> Fault {
    let servers = list_servers(failures);
    // A server that refuses is down, so it does not contradict what the others show.
    let is_undisputed = |cause: &Cause| {
        let agrees = |causes: &[Cause]| causes.contains(cause) || causes.contains(&Cause::Refused);
        advice.is_empty() && servers.iter().map(Reason::causes).all(agrees)
    };
    let causes = servers.iter().flat_map(Reason::causes).copied();
    let causes = causes
        .filter(|cause| !cause.is_exclusive() || is_undisputed(cause))
        .collect();
    let parts = Vec::from_iter(findings.into_iter().map(Reason::from).chain(servers));
    Fault::disconnected(Reason::list(&parts, causes, advice))
}
