//! Formats events as human-readable lines.

use std::time::{Duration, Instant, SystemTime};

use quorlock::change::Step;
use quorlock::cli::seconds;
use quorlock::node::Reply;
use quorlock::{LossReason, Lost, NodeVote, ReleaseOutcome};

use super::{Event, EventLevel, OTHER_USER_ADVICE, Obstacle, StopCause, reply_name};
use crate::output::format::{counted, millis, short, utc};
use crate::output::holder;

impl Event<'_> {
    /// Returns the event as lines of text, without the `quorlock:` prefix.
    pub(crate) fn lines(&self) -> Vec<String> {
        let line = match self {
            Event::Waiting { resource, why } => match why {
                Obstacle::Held {
                    votes,
                    holder,
                    ahead,
                    remaining,
                } => {
                    let ahead = ahead_suffix(*ahead);
                    if let Some(why) = votes.group_refusal() {
                        return vec![format!("waiting: {resource}: {why}{ahead}")];
                    }
                    let by = holder.as_ref().map_or("another client".to_owned(), holder::words);
                    format!(
                        "waiting: {resource} is held by {by}{}{ahead}",
                        expiry_suffix(*remaining)
                    )
                }
                Obstacle::NoQuorum(reason) => format!("waiting: no quorum of nodes: {reason}"),
                Obstacle::Guard(message) => format!("waiting: {message}"),
            },
            Event::Acquired { lease } => {
                let votes = lease.votes();
                let rest = match votes.outstanding() {
                    0 => String::new(),
                    outstanding => format!(" ({outstanding} not waited for)"),
                };
                let token = match (lease.fencing_token(), lease.read_token()) {
                    (Some(token), _) => format!(", fencing token {token}"),
                    (None, Some(token)) => format!(", read token {token}"),
                    (None, None) => String::new(),
                };
                let share = match lease.permit() {
                    Some(number) => format!(", permit {number}"),
                    None if lease.is_shared() => " as a reader".to_owned(),
                    None => String::new(),
                };
                let waited = match lease.attempts() {
                    1 => String::new(),
                    attempts => format!(", waited {} ({attempts} attempts)", short(lease.waited())),
                };
                let yes = votes.yes();
                let all = votes.iter().count();
                let mut lines = vec![format!(
                    "acquired {}{share}: {yes} of {all} nodes{rest}, valid {}{token}{waited}",
                    lease.resource(),
                    short(lease.remaining())
                )];
                lines.extend(
                    votes
                        .iter()
                        .map(|vote| format!("  {}: {}", vote.node, describe_vote(vote))),
                );
                return lines;
            }
            Event::Done { resource, occurrence } => {
                match occurrence.end().filter(|end| *end > SystemTime::now()) {
                    Some(end) => format!("{resource} is done until {}: the command was not run", utc(end)),
                    None => format!("{resource} is done for {occurrence}: the command was not run"),
                }
            }
            Event::NotDone {
                resource,
                occurrence,
                attempts_left,
                is_unnoticed,
            } => {
                let why = if *is_unnoticed {
                    ", because its command was interrupted by a signal"
                } else {
                    ""
                };
                let next = match attempts_left {
                    None => "another run may try".to_owned(),
                    Some(0) => "no attempt is left".to_owned(),
                    Some(1) => "1 attempt is left".to_owned(),
                    Some(left) => format!("{left} attempts are left"),
                };
                format!("{resource} is not done for {occurrence}{why}: {next}")
            }
            Event::NotMarked {
                resource,
                occurrence,
                why,
            } => format!(
                "{resource} has run for {occurrence}, but this could not be recorded on the nodes, so another run may repeat it: {why}"
            ),
            Event::Started { pid } => format!("started the command, pid {pid}"),
            Event::Renewed { resource, valid } => format!("renewed {resource}, valid {}", short(*valid)),
            Event::Lost {
                lost,
                deadline,
                paused,
            } => {
                let Lost { resource, reason, .. } = lost;
                let verb = if *deadline > Instant::now() {
                    "losing"
                } else {
                    "lost"
                };
                match reason {
                    LossReason::MaxHold => {
                        format!("held {resource} for as long as --max-hold allows: stopping the command")
                    }
                    LossReason::Gone(votes) => {
                        format!(
                            "lost {resource}: stopping the command; a quorum of nodes no longer has the lock (broken by an operator, deleted, or lost by the nodes): {votes}"
                        )
                    }
                    LossReason::Expired { .. } if paused.is_some() => {
                        format!(
                            "lost {resource}: stopping the command; quorlock did not run for {} (Ctrl-Z, STOP or \
                             an overloaded machine), and the lease ended meanwhile",
                            short(paused.unwrap_or_default())
                        )
                    }
                    LossReason::Expired {
                        last_failure: Some(votes),
                    } => {
                        format!(
                            "{verb} {resource}: stopping the command; the lease could not be renewed: {votes}"
                        )
                    }
                    LossReason::Expired { .. } => {
                        format!("{verb} {resource}: stopping the command; the lease was not renewed in time")
                    }
                    other => format!("{verb} {resource}: stopping the command; {other}"),
                }
            }
            Event::Broken { lease } => {
                format!(
                    "losing {}: stopping the command; the lock is being broken by an operator",
                    lease.resource()
                )
            }
            Event::Stalled { resource } => format!(
                "lost {resource}: quorlock did not run in time, so its watchdog process (the reaper) sent signals to stop the command; is this machine overloaded?"
            ),
            Event::Stopped { killed, cause } => match (cause, killed) {
                (StopCause::Kill, _) => "the command was killed".to_owned(),
                (_, true) => "the command has ended, and any processes that it left got KILL".to_owned(),
                (StopCause::Term, false) => "the command has ended on TERM".to_owned(),
                (StopCause::Unknown, false) => "the command has ended".to_owned(),
            },
            Event::NotStopped { is_same_user: true } => {
                "a process of the command did not end on KILL: it may keep running without the lock"
                    .to_owned()
            }
            Event::NotStopped { is_same_user: false } => {
                format!(
                    "the command cannot be stopped, and keeps running without the lock: {OTHER_USER_ADVICE}"
                )
            }
            Event::Released { lease, outcome } => match (outcome, lease.resource()) {
                (ReleaseOutcome::Released, resource) => {
                    format!(
                        "released {resource} ({})",
                        counted(lease.renewals() as usize, "renewal")
                    )
                }
                (ReleaseOutcome::AlreadyGone, resource) => {
                    format!("the lock on {resource} was already gone at its release")
                }
                (other, resource) => {
                    format!("{resource}: {other}; the lock may stay blocked for its TTL")
                }
            },
            Event::Plan {
                keys,
                nodes,
                parts,
                length,
                counters_expire_after,
            } => {
                let counters = counters_expire_after
                    .map(|time| format!("; counter keys, if any, expire within {}", short(time)))
                    .unwrap_or_default();
                format!(
                    "{parts} measurements on {}, for about {}: takes locks {keys} and releases them{counters}. \
                     The nodes are busy meanwhile; Ctrl-C ends it early",
                    counted(*nodes, "node"),
                    short(*length),
                )
            }
            Event::Changing(step) => match step {
                Step::WaitsForLeftovers(time) => {
                    format!(
                        "waiting {} for old keys to expire on nodes that rejoin the node set",
                        short(*time)
                    )
                }
                Step::WaitsForGuard(time) => format!("waiting {} for the restart guard", short(*time)),
                Step::Decided(view) => format!("decided version {} of the node list: {view}", view.version()),
                Step::WaitsForLeases(time) => format!(
                    "waiting {} until existing leases have moved to the new node list or expired",
                    short(*time)
                ),
                _ => "copying fencing tokens and the completion marks of scheduled jobs".to_owned(),
            },
            Event::Measuring { what, part, parts } => format!("measuring {what} ({part} of {parts})"),
            Event::Log { weight, text } => match weight {
                EventLevel::Error => format!("error: {text}"),
                EventLevel::Warning => format!("warning: {text}"),
                _ => (*text).to_owned(),
            },
            Event::Failure { message, .. } => (*message).to_owned(),
        };
        vec![line]
    }
}

/// Formats a held lock's remaining time in parentheses. Empty if that time is unknown or below one
/// millisecond.
fn expiry_suffix(remaining: Option<Duration>) -> String {
    match remaining {
        Some(remaining) if millis(remaining) > 0 => {
            format!(" (expires in {} unless renewed)", seconds(remaining))
        }
        _ => String::new(),
    }
}

fn ahead_suffix(ahead: Option<usize>) -> String {
    match ahead {
        Some(ahead @ 1..) => format!("; {} ahead", counted(ahead, "waiter")),
        _ => String::new(),
    }
}

fn describe_vote(vote: &NodeVote) -> String {
    match &vote.answer {
        Some(Ok(Reply::Held { .. })) => "held by another client".to_owned(),
        Some(Ok(reply)) => reply_name(*reply).to_owned(),
        Some(Err(fault)) => fault.to_string(),
        None => "not waited for".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omits_expiry_below_one_millisecond() {
        assert_eq!(
            expiry_suffix(Some(Duration::from_millis(1_500))),
            " (expires in 2s unless renewed)"
        );
        for nothing in [None, Some(Duration::ZERO), Some(Duration::from_micros(900))] {
            assert_eq!(expiry_suffix(nothing), "");
        }
    }

    #[test]
    fn plan_pluralises_nodes() {
        for (nodes, expected) in [(1, "on 1 node,"), (5, "on 5 nodes,")] {
            let plan = Event::Plan {
                keys: "k",
                nodes,
                parts: 3,
                length: Duration::ZERO,
                counters_expire_after: None,
            };
            assert!(plan.lines()[0].contains(expected), "{:?}", plan.lines());
        }
    }
}
