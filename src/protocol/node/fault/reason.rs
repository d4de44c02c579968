//! Writes, wraps and recognises the reasons of [`Fault::Disconnected`] that the client acts on (R5).
//!
//! Programs match that variant in full, so it can have no field for its [`Cause`], and the reason's text has to carry the cause. No
//! other module reads that text. `reason_tests.rs` lists which causes each wrapper keeps.

use std::collections::BTreeSet;
use std::fmt;

use super::Fault;
use crate::protocol::set::poll::Master;

const SLOT_MOVING: &str =
    "the slot is moving to another master; if that lasts, let redis-cli --cluster fix finish the move";
/// Stands for `ECONNREFUSED` on every system.
const REFUSED: &str = "Connection refused";
const TIMED_OUT: &str = "timed out while";
const SILENT: &str = "no answer for too long";
const HANDSHAKE_REFUSED: &str = "the server refuses the TLS handshake";

/// Precedes the advice at the end of a reason, so that `doctor` can show the two apart.
const ADVICE_SEPARATOR: &str = ". What to do: ";
pub(crate) const UNREACHABLE_ADVICE: &str = "Start a server that is down. If it is up, but not reachable at its announced address, correct what it \
                                             announces, or give --address-map ANNOUNCED=REACHABLE";

/// Why a node is not connected. A fault can have several causes, or none of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause<'a> {
    /// The node is a hash slot that is migrating.
    SlotMoving,
    /// Nothing listens for the node: one address has refused, and every other has refused or is unroutable.
    Refused,
    /// All of a name's addresses have failed, and nothing listens at this socket address (T12).
    RefusedAt(&'a str),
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
}

/// What a connection attempt is waiting for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Stage {
    Discovery,
    Resolving,
    Credentials,
    #[default]
    Connecting,
    Tls,
    Reply,
    /// fred does not tell when the server has accepted the connection, so these two count as the later stage (T15).
    ConnectingOrTls,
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

/// What a socket's error says about the server. A variant with a text has the system's own words.
pub(crate) enum SocketFailure {
    /// This host has no route to the address, as with `::1` where IPv6 is off.
    Unroutable(String),
    Refused,
    /// The server may be there, as after a timeout.
    Other(String),
}

impl fmt::Display for SocketFailure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            SocketFailure::Refused => REFUSED,
            SocketFailure::Unroutable(text) | SocketFailure::Other(text) => text,
        })
    }
}

impl Fault {
    pub(crate) fn has_cause(&self, cause: Cause<'_>) -> bool {
        let reason = match self {
            Fault::Disconnected { reason } => &**reason,
            Fault::Timeout { .. } => return cause == Cause::SlowReply,
            _ => return false,
        };
        // A wrapper that appends text drops the causes that are read from the reason's end. In a list, the last entry decides those.
        match cause {
            Cause::SlotMoving => reason == SLOT_MOVING,
            Cause::Refused => reason.ends_with(REFUSED),
            // With the space, 10.0.0.1 is not found in 110.0.0.1.
            Cause::RefusedAt(address) => format!(" {reason}").contains(&format!(" {address}: {REFUSED}")),
            Cause::ConnectTimeout => reason.contains(TIMED_OUT),
            Cause::TimeoutAfterAccept => {
                reason.ends_with(Stage::Tls.activity()) || reason.ends_with(Stage::Reply.activity())
            }
            Cause::Silence => reason.ends_with(SILENT),
            Cause::SlowReply => reason.contains(Stage::Reply.activity()) || reason.contains(SILENT),
            Cause::HandshakeRefused => reason.contains(HANDSHAKE_REFUSED),
        }
    }

    pub(crate) fn slot_moving() -> Fault {
        Fault::disconnected(SLOT_MOVING)
    }

    pub(crate) fn timed_out(stage: Stage) -> Fault {
        Fault::disconnected(format!("{TIMED_OUT} {}", stage.activity()))
    }

    pub(crate) fn silence() -> Fault {
        Fault::disconnected(SILENT)
    }

    /// A Unix socket that this user may not open.
    #[cfg(unix)]
    pub(crate) fn socket_denied() -> Fault {
        let advice = "set the server's unixsocketperm to 770, and add this user to the socket's group, which must also be allowed to \
                      enter the socket's directory";
        Fault::disconnected(join(&["Permission denied".to_owned()], &[advice]))
    }

    /// An alert can follow a request, so the fault is `ConnectionLost` until [`into_disconnected`](Self::into_disconnected).
    #[allow(dead_code, reason = "only builds with TLS call it")]
    pub(crate) fn handshake_refused(alert: &str) -> Fault {
        Fault::connection_lost(&format!("{HANDSHAKE_REFUSED} {alert}"))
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
            Fault::Disconnected { reason } => Fault::disconnected(format!("{server}: {reason}")),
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
            Fault::Disconnected { reason } => Fault::disconnected(join(
                &[format!("its master {master}: {reason}{origin}")],
                &[UNREACHABLE_ADVICE],
            )),
            other => other.at_server(&format!("its master {master}{origin}")),
        }
    }

    /// Explains a connection without TLS that has failed during its first commands. A TLS port closes such a connection, but so does
    /// a proxy without a backend.
    pub(crate) fn during_plain_text_login(self) -> Fault {
        match self {
            Fault::Disconnected { reason } => Fault::disconnected(format!(
                "{reason} during the first commands; if the port is for TLS, write rediss://; if it belongs to a proxy, run quorlock doctor"
            )),
            other => other,
        }
    }
}

/// Returns the reason for a host name of which every socket address has failed.
pub(crate) fn of_addresses(mut failures: Vec<(String, SocketFailure)>) -> String {
    // The failure that decides comes last.
    failures.sort_by_key(|(_, failure)| match failure {
        SocketFailure::Unroutable(_) => 0,
        SocketFailure::Refused => 1,
        SocketFailure::Other(_) => 2,
    });
    let parts = failures
        .iter()
        .map(|(address, failure)| format!("{address}: {failure}"));
    join(&Vec::from_iter(parts), &[])
}

/// Describes each of the sentinels or cluster masters that has failed.
pub(crate) fn list_servers(failures: &[(String, &Fault)]) -> Vec<String> {
    // Refusals come first, so that the whole list counts as a refusal only if it has no other failure.
    let sorted: BTreeSet<_> = failures
        .iter()
        .map(|(server, fault)| (!fault.has_cause(Cause::Refused), format!("{server}: {fault}")))
        .collect();
    sorted.into_iter().map(|(_, text)| text).collect()
}

/// Returns the fault of a poll that has confirmed no master. With `advice`, the node never counts as [refused](Cause::Refused): a
/// server that has answered is then at fault, or has announced the others.
pub(crate) fn of_poll(mut findings: Vec<String>, failures: &[(String, &Fault)], advice: &[&str]) -> Fault {
    findings.extend(list_servers(failures));
    Fault::disconnected(join(&findings, advice))
}

/// Joins several messages. They often have the same advice, so each advice is given once, at the end.
pub(crate) fn merge(messages: &[String]) -> String {
    let mut findings = Vec::new();
    let mut all_advice = Vec::new();
    for message in messages {
        let (finding, advice) = split_advice(message).unwrap_or((message, ""));
        findings.push(finding.to_owned());
        if !advice.is_empty() && !all_advice.contains(&advice) {
            all_advice.push(advice);
        }
    }
    join(&findings, &all_advice)
}

/// Splits a fault's message into what was found and what to do. `None` if the message has no advice.
pub(crate) fn split_advice(message: &str) -> Option<(&str, &str)> {
    message.split_once(ADVICE_SEPARATOR)
}

fn join(findings: &[String], advice: &[&str]) -> String {
    let findings = findings.join("; ");
    if advice.is_empty() {
        return findings;
    }
    format!("{findings}{ADVICE_SEPARATOR}{}", advice.join(". "))
}
