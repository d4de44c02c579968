//! `quorlock break`: takes a lock away from its holder.
//!
//! The holder is first asked to stop, and any keys that remain are deleted. With `--counter`, the command instead
//! deletes invalid fencing counters that block the lock. With `--mark`, it deletes the completion mark of a scheduled
//! job.

use std::io::{Write, stderr};

use quorlock::cli::{FaultExt, InspectionExt};
use quorlock::node::{Fault, OwnerToken, Reply};
use quorlock::{Inspection, KeyValue, LockStatus, NodeVote, Redlock, Share, Votes};
use serde_json::json;

use crate::args::Break;
use crate::connect::{late_nodes, nodes};
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::format::short;
use crate::output::report::{Report, escape_control_characters};
use crate::output::{holder, out, question, scanning};
use crate::survey::breaking::{
    MAY_LACK_KEYS, Outcome, STOP_ACK_TIMEOUT, have_all_replied, sole_owner, stop_and_break,
};
use crate::survey::lock_text::text;
use crate::survey::marks;

pub(crate) async fn break_lock(arguments: Break, report: &Report) -> Result<u8, Failure> {
    let given_owner = arguments.owner.as_deref().map(parse_owner).transpose()?;
    let resource = &*arguments.resource;
    let redlock =
        nodes::connect_to_all(&arguments.existing, Some(resource), late_nodes::REPORT_GRACE).await?;
    if let Some(mark) = &arguments.mark {
        return break_mark(&redlock, resource, mark, report).await;
    }
    let (owner, other_holders) = match given_owner {
        Some(owner) => (owner, describe_other_holders(&redlock, resource, owner).await?),
        None if arguments.counter => return break_counter(&redlock, resource, report).await,
        None => match confirm_owner(&redlock, resource, report).await? {
            Some(owner) => (owner, String::new()),
            None => return Ok(exit::OK),
        },
    };
    let patience = if arguments.now {
        None
    } else {
        Some(arguments.patience.unwrap_or(STOP_ACK_TIMEOUT))
    };
    let on_waiting = |limit| {
        report.event(&Event::Log {
            weight: EventLevel::Notice,
            text: &format!(
                "the holder was asked to stop, and has answered: waiting up to {} for its release. If its \
                 work hangs, use --now, but the next holder may then overlap with that work",
                short(limit)
            ),
        });
    };
    let (outcome, votes) = stop_and_break(&redlock, resource, owner, patience, &on_waiting)
        .await
        .map_err(Failure::usage)?;
    let summary = outcome.words(&votes) + &other_holders;
    print(resource, Some(owner), outcome, &summary, &votes, "no key", report)
}

/// Deletes the lock's fencing counters that are so far ahead of the nodes' clocks that clients reject them.
async fn break_counter(redlock: &Redlock, resource: &str, report: &Report) -> Result<u8, Failure> {
    let votes = redlock.break_counter(resource).await.map_err(Failure::usage)?;
    let outcome = Outcome::of(&votes);
    let summary = outcome.describe_counter_break(&votes);
    print(
        resource,
        None,
        outcome,
        &summary,
        &votes,
        "no such counter",
        report,
    )
}

/// Deletes a completion mark, so that the job can run again.
///
/// The mark must be deleted on every node, not only on a quorum: the lock's next holder would copy a
/// remaining mark back to the other nodes.
async fn break_mark(redlock: &Redlock, resource: &str, mark: &str, report: &Report) -> Result<u8, Failure> {
    let mut votes = redlock.break_mark(resource, mark).await.map_err(Failure::usage)?;
    // The name is tried first, because listing the marks needs the permission to scan.
    if votes.yes() == 0 && have_all_replied(&votes) {
        let mut listed = scanning::show(report, redlock.marks(resource))
            .await
            .map_err(Failure::usage)?;
        if marks::is_name(mark) {
            // The nodes' answers to a name are final.
            listed.retain(|node| !matches!(node.marks, Err(Fault::NoPermission { .. })));
        }
        marks::require_all_listed(&listed)?;
        for name in marks::names_for(&listed, mark) {
            votes = redlock.break_mark(resource, name).await.map_err(Failure::usage)?;
            if !have_all_replied(&votes) {
                break;
            }
        }
    }
    let deleted = votes.yes();
    let nodes = votes.iter().count();
    let (outcome, summary) = if !have_all_replied(&votes) {
        let summary = format!(
            "mark deleted on {deleted} of {nodes} nodes, but a mark left on any node still skips the job: run this again when all nodes answer"
        );
        (Outcome::Unclear, summary)
    } else if deleted == 0 {
        let summary =
            "there was nothing to break: no node has this mark; `quorlock show --marks NAME` lists the marks";
        (Outcome::Nothing, summary.to_owned())
    } else {
        (
            Outcome::Broken,
            format!("mark deleted on {deleted} of {nodes} nodes"),
        )
    };
    let code = print(resource, None, outcome, &summary, &votes, "no such mark", report)?;
    Ok(if outcome == Outcome::Nothing {
        exit::NO_MARK
    } else {
        code
    })
}

/// Prints the outcome and each node's reply, and returns the exit code. `missing` is the text for a node that had
/// nothing to delete.
fn print(
    resource: &str,
    owner: Option<OwnerToken>,
    outcome: Outcome,
    summary: &str,
    votes: &Votes,
    missing: &str,
    report: &Report,
) -> Result<u8, Failure> {
    out::print(
        report,
        || {
            let nodes: Vec<_> = votes.iter().map(|vote| node_document(vote, missing)).collect();
            let owner = owner.map(|owner| owner.value());
            json!({"resource": resource, "owner": owner, "outcome": outcome.name(), "nodes": nodes})
        },
        || {
            let mut text = escape_control_characters(&format!("{resource}: {summary}")) + "\n";
            for vote in votes.iter() {
                text += &escape_control_characters(&format!(
                    "  {}: {}",
                    vote.node,
                    describe_reply(vote, missing)
                ));
                text.push('\n');
            }
            text
        },
    )?;
    Ok(outcome.code())
}

/// Returns a clause on the readers or permit holders other than `owner`, if there may be any. Fails if
/// `owner` is only a waiting writer: breaking its reservation is pointless, because the writer would
/// immediately create a new one.
async fn describe_other_holders(
    redlock: &Redlock,
    resource: &str,
    owner: OwnerToken,
) -> Result<String, Failure> {
    let lock = redlock.inspect(resource).await.map_err(Failure::usage)?;
    let entry = lock.sharers.iter().find(|sharer| sharer.owner == owner);
    if entry.is_some_and(|sharer| sharer.share == Share::WaitingWriter) {
        return Err(Failure::usage(format!(
            "this owner does not hold {resource:?}, it only waits to write: end its process to let new readers in"
        )));
    }
    let is_uncertain = lock.is_holder_count_uncertain() && has_shared_entries(&lock);
    let others = lock
        .holding_sharers()
        .filter(|sharer| sharer.owner != owner)
        .count();
    Ok(match others {
        _ if is_uncertain => "; other holders may go on, but their count is uncertain".to_owned(),
        0 => String::new(),
        1 => "; 1 other holder goes on".to_owned(),
        others => format!("; {others} other holders go on"),
    })
}

fn parse_owner(text: &str) -> Result<OwnerToken, Failure> {
    OwnerToken::from_value(text).ok_or_else(|| {
        Failure::usage("--owner is not an owner token: give the 36 characters that `quorlock show` prints")
    })
}

/// Shows the lock's holder, and asks the user for confirmation. Returns the holder's owner token, or `None` if the lock
/// has no keys or the user declines.
async fn confirm_owner(
    redlock: &Redlock,
    resource: &str,
    report: &Report,
) -> Result<Option<OwnerToken>, Failure> {
    let lock = redlock.inspect(resource).await.map_err(Failure::usage)?;
    if lock.lacks_answers() {
        return Err(Failure::new(
            exit::NO_QUORUM,
            "too few nodes answered to determine who holds the lock: `quorlock status` shows which nodes are down; to delete a key that `quorlock show` lists, name it with --owner",
        ));
    }
    let owner = match (lock.status, sole_owner(&lock)) {
        // Keys that have been seen can be deleted during a restart guard, too.
        (_, Some(owner)) => owner,
        (LockStatus::Unknown, None) if lock.keys() == 0 => {
            return Err(Failure::new(
                exit::NO_QUORUM,
                format!(
                    "it is not known whether {resource:?} is held: no node has its key, but {MAY_LACK_KEYS}"
                ),
            ));
        }
        (_, None) if lock.keys() == 0 => {
            let document =
                json!({"resource": resource, "owner": null, "outcome": Outcome::Nothing.name(), "nodes": []});
            out::print(report, || document, || text(&lock))?;
            return Ok(None);
        }
        (_, None) if lock.holding_sharers().next().is_some() => {
            return Err(Failure::usage(format!(
                "{resource:?} is held by {}: `quorlock show` lists them; break one at a time with --owner",
                holder::sharers(&lock)
            )));
        }
        (_, None) if has_shared_entries(&lock) => {
            return Err(Failure::usage(format!(
                "{resource:?} has no holder, only entries of unfinished acquires or of a waiting writer: they expire by themselves"
            )));
        }
        (_, None) => {
            return Err(Failure::usage(format!(
                "{resource:?} holds no owner token, so quorlock does not delete it: find out whose data it is, then DEL its key on \
                 each node. The key begins with the key prefix, and ends with the lock's name"
            )));
        }
    };
    if !question::is_possible() {
        return Err(Failure::usage(format!(
            "cannot ask for confirmation without a terminal: look at `quorlock show {resource}`, and give its owner with --owner"
        )));
    }
    let question = format!(
        "{}The holder is asked to stop its work. A holder that hangs or cannot stop may continue to write.\nBreak it? [y/N] ",
        text(&lock)
    );
    if question::ask(question).await {
        return Ok(Some(owner));
    }
    let _ = writeln!(stderr(), "not broken");
    Ok(None)
}

/// Returns whether the lock's key on any node is a list of readers, permits or waiting writers, rather than a single
/// owner token.
fn has_shared_entries(lock: &Inspection) -> bool {
    let mut states = lock.nodes.iter().filter_map(|node| node.key.as_ref().ok());
    states.any(|state| matches!(state.value, KeyValue::Group(_)))
}

fn node_document(vote: &NodeVote, missing: &str) -> serde_json::Value {
    let node = &*vote.node;
    match &vote.answer {
        Some(Err(trouble)) => {
            json!({"node": node, "outcome": null, "reason": trouble.kind(), "trouble": trouble.to_string()})
        }
        _ => json!({"node": node, "outcome": describe_reply(vote, missing)}),
    }
}

/// Describes a node's reply to the delete request. `missing` is the text for a node that had nothing to delete.
fn describe_reply(vote: &NodeVote, missing: &str) -> String {
    match &vote.answer {
        Some(Ok(Reply::Released { .. })) => "deleted".to_owned(),
        Some(Ok(Reply::Missing)) => missing.to_owned(),
        Some(Ok(Reply::Foreign)) => "another owner's key".to_owned(),
        Some(Err(trouble)) => trouble.to_string(),
        Some(Ok(_)) | None => "no answer".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_owner_as_shown() {
        let shown = OwnerToken::from(7).value();
        assert_eq!(parse_owner(&shown).unwrap(), OwnerToken::from(7));
        assert!(parse_owner("7").unwrap_err().message.contains("36 characters"));
    }
}
