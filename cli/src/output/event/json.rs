//! Formats events as JSON objects. `docs/schema/events.json` is their schema.

use std::time::Instant;

use quorlock::change::Step;
use quorlock::{LossReason, NodeVote, ReadToken, ReleaseOutcome, Votes};
use serde_json::{Value, json};

use super::{Event, EventLevel, Obstacle, reply_name};
use crate::output::format::{at, millis, time};
use crate::output::holder;

impl Event<'_> {
    /// Returns the event as a JSON object.
    pub(crate) fn json(&self) -> Value {
        match self {
            Event::Waiting { resource, why } => match why {
                Obstacle::Held {
                    votes,
                    holder,
                    ahead,
                    remaining,
                } => {
                    let remaining = remaining.map(millis);
                    json!({
                        "event": "waiting", "resource": resource, "reason": "held", "nodes": nodes(votes),
                        "remaining_ms": remaining, "holder": holder.as_ref().map(holder::document), "ahead": ahead,
                    })
                }
                Obstacle::NoQuorum(detail) | Obstacle::Guard(detail) => {
                    json!({"event": "waiting", "resource": resource, "reason": "no_quorum", "detail": detail})
                }
            },
            Event::Acquired { lease } => json!({
                "event": "acquired", "resource": lease.resource(), "fencing_token": lease.fencing_token().map(u64::from),
                "read_token": lease.read_token().map(ReadToken::get), "permit": lease.permit(),
                "quorum": lease.votes().quorum(), "nodes": nodes(lease.votes()),
                "valid_ms": millis(lease.remaining()), "valid_until": at(lease.deadline()),
                "attempts": lease.attempts(), "wait_ms": millis(lease.waited()),
            }),
            Event::Done { resource, occurrence } => json!({
                "event": "done", "resource": resource, "occurrence": occurrence.to_string(), "until": occurrence.end().map(time),
            }),
            Event::NotDone {
                resource,
                occurrence,
                attempts_left,
                ..
            } => json!({
                "event": "not_done", "resource": resource, "occurrence": occurrence.to_string(), "attempts_left": attempts_left,
            }),
            Event::NotMarked {
                resource,
                occurrence,
                why,
            } => json!({
                "event": "not_marked", "resource": resource, "occurrence": occurrence.to_string(),
                "until": occurrence.end().map(time), "detail": why.to_string(),
            }),
            Event::Started { pid } => json!({"event": "started", "pid": pid}),
            Event::Renewed { resource, valid } => json!({
                "event": "renewed", "resource": resource,
                "valid_ms": millis(*valid), "valid_until": at(Instant::now() + *valid),
            }),
            Event::Lost {
                lost,
                deadline,
                paused,
            } => {
                let (reason, votes) = match &lost.reason {
                    LossReason::Expired { .. } if paused.is_some() => ("paused", None),
                    LossReason::Expired { last_failure } => (lost.reason.kind(), last_failure.as_ref()),
                    LossReason::Gone(votes) => (lost.reason.kind(), Some(votes)),
                    other => (other.kind(), None),
                };
                json!({
                    "event": "lost", "resource": &*lost.resource, "reason": reason, "nodes": votes.map(nodes),
                    "valid_ms": millis(deadline.saturating_duration_since(Instant::now())),
                    "valid_until": at(*deadline),
                })
            }
            Event::Broken { lease } => json!({
                "event": "lost", "resource": lease.resource(), "reason": "gone", "nodes": null,
                "valid_ms": millis(lease.remaining()), "valid_until": at(lease.deadline()),
            }),
            Event::Stalled { resource } => {
                json!({"event": "lost", "resource": resource, "reason": "held_up"})
            }
            Event::Stopped { killed, .. } => json!({"event": "stopped", "killed": killed}),
            Event::NotStopped { is_same_user } => {
                let reason = if *is_same_user { "unkillable" } else { "other_user" };
                json!({"event": "not_stopped", "reason": reason})
            }
            Event::Released { lease, outcome } => {
                let votes = match outcome {
                    ReleaseOutcome::Uncertain(votes) => Some(votes),
                    _ => None,
                };
                json!({
                    "event": "released", "resource": lease.resource(), "outcome": outcome.kind(), "nodes": votes.map(nodes),
                    "renewals": lease.renewals(),
                })
            }
            Event::Plan {
                keys,
                nodes,
                parts,
                length,
                counters_expire_after,
            } => json!({
                "event": "plan", "keys": keys, "nodes": nodes, "parts": parts, "length_ms": millis(*length),
                "counters_expire_after_ms": counters_expire_after.map(millis),
            }),
            Event::Changing(step) => {
                let (step, wait_ms, version) = match step {
                    Step::WaitsForLeftovers(time) => ("leftovers", Some(millis(*time)), None),
                    Step::WaitsForGuard(time) => ("guard", Some(millis(*time)), None),
                    Step::Decided(view) => ("decided", None, Some(view.version())),
                    Step::WaitsForLeases(time) => ("leases", Some(millis(*time)), None),
                    _ => ("transfer", None, None),
                };
                json!({"event": "changing", "step": step, "wait_ms": wait_ms, "version": version})
            }
            Event::Measuring { what, part, parts } => {
                json!({"event": "measuring", "what": what, "part": part, "parts": parts})
            }
            Event::Log { weight, text } => {
                let level = match weight {
                    EventLevel::Error => "error",
                    EventLevel::Warning => "warning",
                    EventLevel::Notice | EventLevel::Detail => "info",
                    EventLevel::Debug => "debug",
                };
                json!({"event": "log", "level": level, "message": text})
            }
            Event::Failure {
                code,
                message,
                details,
            } => {
                let mut document = json!({"event": "error", "code": code, "message": message});
                for (name, value) in details.as_object().into_iter().flatten() {
                    document[name] = value.clone();
                }
                document
            }
        }
    }
}

/// Returns a JSON array with each node's vote.
fn nodes(votes: &Votes) -> Value {
    votes.iter().map(node_vote).collect()
}

fn node_vote(vote: &NodeVote) -> Value {
    match &vote.answer {
        Some(Ok(reply)) => json!({"node": &*vote.node, "vote": reply_name(*reply)}),
        Some(Err(fault)) => json!({"node": &*vote.node, "vote": "fault", "detail": fault.to_string()}),
        None => json!({"node": &*vote.node, "vote": null}),
    }
}
