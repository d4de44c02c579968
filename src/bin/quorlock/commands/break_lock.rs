//! `quorlock break`: takes a lock away from its holder, or deletes counters that block it, or a mark.

use std::io::{Write, stderr};

use quorlock::node::{OwnerToken, Reply};
use quorlock::{Inspection, KeyValue, LockStatus, NodeVote, Redlock, Share, Votes};
use serde_json::json;

use crate::args::Break;
use crate::connect::nodes::{GRACE_OF_REPORTS, connect_to_all};
use crate::exit::{self, Failure};
use crate::output::report::{Report, escape_control_characters};
use crate::output::{holder, out, question};
use crate::survey::breaking::{Outcome, PATIENCE, sole_owner, take_away};
use crate::survey::lock_text::text;

pub(crate) async fn break_lock(arguments: Break, report: &Report) -> Result<u8, Failure> {
    let given = arguments.owner.as_deref().map(owner).transpose()?;
    let resource = &*arguments.resource;
    let redlock = connect_to_all(&arguments.existing, Some(resource), GRACE_OF_REPORTS).await?;
    if let Some(mark) = &arguments.mark {
        return break_mark(&redlock, resource, mark, report).await;
    }
    let owner = match given {
        None if !arguments.counter => match confirmed(&redlock, resource, report).await? {
            None => return Ok(exit::OK),
            owner => owner,
        },
        given => given,
    };
    let others = match given {
        Some(owner) => others_beside(&redlock, resource, owner).await?,
        None => 0,
    };
    let (outcome, votes, missing) = match owner {
        Some(owner) => {
            let patience = (!arguments.now).then(|| arguments.patience.unwrap_or(PATIENCE));
            let (outcome, votes) = take_away(&redlock, resource, owner, patience)
                .await
                .map_err(Failure::usage)?;
            (outcome, votes, "no key")
        }
        None => {
            let votes = redlock.break_counter(resource).await.map_err(Failure::usage)?;
            (Outcome::of(&votes), votes, "no such counter")
        }
    };
    let summary = match owner {
        Some(_) if others == 1 => format!("{}; 1 other holder goes on", outcome.words(&votes)),
        Some(_) if others > 1 => format!("{}; {others} other holders go on", outcome.words(&votes)),
        Some(_) => outcome.words(&votes),
        None => outcome.words_for_counters(&votes),
    };
    print(resource, owner, (outcome, &summary), &votes, missing, report)
}

async fn break_mark(redlock: &Redlock, resource: &str, mark: &str, report: &Report) -> Result<u8, Failure> {
    let votes = redlock.break_mark(resource, mark).await.map_err(Failure::usage)?;
    let (deleted, nodes) = (votes.yes(), votes.iter().count());
    // A quorum is not enough: the next holder would copy a remaining mark to the other nodes.
    let all_answered = votes.iter().all(|vote| matches!(vote.answer, Some(Ok(_))));
    let (outcome, summary) = if !all_answered {
        let summary = format!(
            "mark deleted on {deleted} of {nodes} nodes, but a mark on any node counts: run this again when all nodes answer"
        );
        (Outcome::Unclear, summary)
    } else if deleted == 0 {
        let summary =
            "there was nothing to break: no node has this mark; `quorlock show --marks` lists the marks";
        (Outcome::Nothing, summary.to_owned())
    } else {
        (
            Outcome::Broken,
            format!("mark deleted on {deleted} of {nodes} nodes"),
        )
    };
    print(
        resource,
        None,
        (outcome, &summary),
        &votes,
        "no such mark",
        report,
    )
}

/// Prints the outcome and each node's answer, and returns the exit code. `missing` is the text for a node that had nothing to delete.
fn print(
    resource: &str,
    owner: Option<OwnerToken>,
    (outcome, summary): (Outcome, &str),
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
            let mut lines = vec![format!("{resource}: {summary}")];
            let node = |vote: &NodeVote| format!("  {}: {}", vote.node, words(vote, missing));
            lines.extend(votes.iter().map(node));
            let line = |line: &String| escape_control_characters(line) + "\n";
            lines.iter().map(line).collect()
        },
    )?;
    Ok(outcome.code())
}

/// Returns how many readers or permits hold the name beside this owner. Refuses a waiting writer, which would reserve again at once.
async fn others_beside(redlock: &Redlock, resource: &str, owner: OwnerToken) -> Result<usize, Failure> {
    let lock = redlock.inspect(resource).await.map_err(Failure::usage)?;
    let own = lock.sharers.iter().find(|sharer| sharer.owner == owner);
    if own.is_some_and(|sharer| sharer.share == Share::WaitingWriter) {
        return Err(Failure::usage(format!(
            "this owner does not hold {resource:?}, it only waits to write: end its process to let new readers in"
        )));
    }
    Ok(lock
        .holding_sharers()
        .filter(|sharer| sharer.owner != owner)
        .count())
}

fn owner(text: &str) -> Result<OwnerToken, Failure> {
    OwnerToken::from_value(text).ok_or_else(|| {
        Failure::usage("--owner is not an owner token: give the 36 characters that `quorlock show` prints")
    })
}

/// Shows the holder, and asks whether to go on. Returns its owner token; `None` if there is nothing to break, or the answer is no.
async fn confirmed(
    redlock: &Redlock,
    resource: &str,
    report: &Report,
) -> Result<Option<OwnerToken>, Failure> {
    let lock = redlock.inspect(resource).await.map_err(Failure::usage)?;
    let owner = match (lock.status, sole_owner(&lock)) {
        (LockStatus::Unknown, _) => {
            return Err(Failure::new(
                exit::NO_QUORUM,
                "too few nodes answered to tell who holds the lock",
            ));
        }
        (_, Some(owner)) => owner,
        (_, None) if lock.keys() == 0 => {
            let document = || json!({"resource": resource, "owner": null, "outcome": Outcome::Nothing.name(), "nodes": []});
            out::print(report, document, || text(&lock))?;
            return Ok(None);
        }
        (_, None) if lock.holding_sharers().next().is_some() => {
            return Err(Failure::usage(format!(
                "{resource:?} is held by {}: `quorlock show` lists them; break one at a time with --owner",
                holder::sharers(&lock)
            )));
        }
        (_, None) if is_group(&lock) => {
            return Err(Failure::usage(format!(
                "{resource:?} has no holder, only entries of attempts or of a waiting writer: they expire by themselves"
            )));
        }
        (_, None) => {
            return Err(Failure::usage(format!(
                "{resource:?} holds no owner token, so quorlock does not delete it: find out whose data it is, then DEL its key on \
                 each node (`quorlock show` names them)"
            )));
        }
    };
    if !question::is_possible() {
        return Err(Failure::usage(format!(
            "not on a terminal, so nobody can be asked: look at `quorlock show {resource}`, and give its owner with --owner"
        )));
    }
    let question = format!(
        "{}A holder that runs ends its work. A holder that hangs may go on to write when it wakes up.\nBreak it? [y/N] ",
        text(&lock)
    );
    if question::ask(question).await {
        return Ok(Some(owner));
    }
    let _ = writeln!(stderr(), "not broken");
    Ok(None)
}

fn is_group(lock: &Inspection) -> bool {
    let mut states = lock.nodes.iter().filter_map(|node| node.key.as_ref().ok());
    states.any(|state| matches!(state.value, KeyValue::Group(_)))
}

fn node_document(vote: &NodeVote, missing: &str) -> serde_json::Value {
    let node = &*vote.node;
    match &vote.answer {
        Some(Err(trouble)) => {
            json!({"node": node, "outcome": null, "reason": trouble.kind(), "trouble": trouble.to_string()})
        }
        _ => json!({"node": node, "outcome": words(vote, missing)}),
    }
}

/// Describes a node's answer. `missing` is the text for a node that had nothing to delete.
fn words(vote: &NodeVote, missing: &str) -> String {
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
    fn an_owner_is_given_as_it_is_shown() {
        let shown = OwnerToken::from(7).value();
        assert_eq!(owner(&shown).unwrap(), OwnerToken::from(7));
        assert!(owner("7").unwrap_err().message.contains("36 characters"));
    }
}
