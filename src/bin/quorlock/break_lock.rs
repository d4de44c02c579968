//! `quorlock break`: takes a lock away from its holder, or deletes counters that block it.

use std::io::{Write, stderr};
use std::time::Duration;

use quorlock::node::{OwnerToken, Reply};
use quorlock::{ConfigError, LockStatus, NodeVote, Redlock, Votes};
use serde_json::json;

use crate::args::Break;
use crate::exit::{self, Failure};
use crate::nodes::connect;
use crate::report::{Report, escape_control_characters};
use crate::show::text;
use crate::{out, question};

/// How long a holder may take to answer. It listens from a second after its acquire on.
pub(crate) const PATIENCE: Duration = Duration::from_secs(3);

pub(crate) async fn break_lock(arguments: Break, report: &Report) -> Result<u8, Failure> {
    let given = arguments.owner.as_deref().map(owner).transpose()?;
    let redlock = connect(&arguments.existing).await?;
    let resource = &*arguments.resource;
    let owner = match given {
        None if !arguments.counter => match confirmed(&redlock, resource, report).await? {
            None => return Ok(exit::OK),
            owner => owner,
        },
        given => given,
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
        Some(_) => outcome.words(&votes),
        None => outcome.words_for_counters(&votes),
    };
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

/// Lets the holder stop if it answers within `patience`, and deletes what is left of its keys.
pub(crate) async fn take_away(
    redlock: &Redlock,
    resource: &str,
    owner: OwnerToken,
    patience: Option<Duration>,
) -> Result<(Outcome, Votes), ConfigError> {
    let has_stopped = match patience {
        Some(patience) => redlock.ask_to_stop(resource, owner, patience).await?,
        None => false,
    };
    let votes = redlock.break_lock(resource, owner).await?;
    let outcome = match Outcome::of(&votes) {
        Outcome::Unclear => Outcome::Unclear,
        _ if has_stopped => Outcome::Stopped,
        outcome => outcome,
    };
    Ok((outcome, votes))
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
    let owner = match (lock.status, lock.owner()) {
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

/// Whether a break has deleted the lock's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A quorum of nodes has deleted the key, or had none.
    Broken,
    /// The holder has given the lock up when it was asked to.
    Stopped,
    /// A quorum of nodes had no key, and none had this owner's.
    Nothing,
    /// Too many nodes hold another owner's key.
    OtherOwner,
    /// Too few nodes answered.
    Unclear,
}

impl Outcome {
    fn of(votes: &Votes) -> Outcome {
        let count = |is: fn(&Reply) -> bool| {
            let answers = votes
                .iter()
                .filter_map(|vote| vote.answer.as_ref()?.as_ref().ok());
            answers.filter(|reply| is(reply)).count()
        };
        let gone = count(|reply| matches!(reply, Reply::Released { .. } | Reply::Missing));
        let other = count(|reply| matches!(reply, Reply::Foreign));
        match votes.quorum() {
            quorum if gone >= quorum && votes.yes() == 0 => Outcome::Nothing,
            quorum if gone >= quorum => Outcome::Broken,
            quorum if votes.iter().count() - other < quorum => Outcome::OtherOwner,
            _ => Outcome::Unclear,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Outcome::Broken | Outcome::Stopped => "broken",
            Outcome::Nothing => "nothing_to_break",
            Outcome::OtherOwner => "other_owner",
            Outcome::Unclear => "unclear",
        }
    }

    pub(crate) fn words(self, votes: &Votes) -> String {
        let (deleted, nodes) = (votes.yes(), votes.iter().count());
        match self {
            Outcome::Nothing => "there was nothing to break: no node has this owner's key".to_owned(),
            Outcome::Broken => format!("broken: deleted on {deleted} of {nodes} nodes"),
            Outcome::Stopped => "broken: the holder has given it up".to_owned(),
            Outcome::OtherOwner => {
                "not broken: another owner holds it by now; look again with `quorlock show`".to_owned()
            }
            Outcome::Unclear => format!(
                "not known to be broken: deleted on {deleted} of {nodes} nodes, {} needed. Break it again: until a quorum has \
                 deleted it, a running holder sets its key again",
                votes.quorum()
            ),
        }
    }

    fn words_for_counters(self, votes: &Votes) -> String {
        let (deleted, nodes) = (votes.yes(), votes.iter().count());
        match self {
            Outcome::Nothing => {
                "there was nothing to break: no node has a counter that is years ahead".to_owned()
            }
            Outcome::Broken | Outcome::Stopped => format!("counter deleted on {deleted} of {nodes} nodes"),
            Outcome::OtherOwner | Outcome::Unclear => {
                format!("counter deleted on {deleted} of {nodes} nodes, but too few answered: run this again")
            }
        }
    }

    fn code(self) -> u8 {
        match self {
            Outcome::Broken | Outcome::Stopped | Outcome::Nothing => exit::OK,
            Outcome::OtherOwner => exit::HELD,
            Outcome::Unclear => exit::NO_QUORUM,
        }
    }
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
