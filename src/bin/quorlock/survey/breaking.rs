//! Takes a lock away from its holder, and reports the outcome.

use std::time::Duration;

use quorlock::node::{OwnerToken, Reply};
use quorlock::{ConfigError, Inspection, Redlock, Votes};

use crate::exit;

/// How long a holder may take to answer. A holder starts to listen a second after its acquire.
pub(crate) const PATIENCE: Duration = Duration::from_secs(3);

/// Returns the owner that a break without a choice is for. `None` if there is none, or there are several.
pub(crate) fn sole_owner(lock: &Inspection) -> Option<OwnerToken> {
    match Vec::from_iter(lock.holding_sharers())[..] {
        [only] => Some(only.owner),
        _ => lock.owner(),
    }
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
    pub(crate) fn of(votes: &Votes) -> Outcome {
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

    pub(crate) fn name(self) -> &'static str {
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

    pub(crate) fn words_for_counters(self, votes: &Votes) -> String {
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

    pub(crate) fn code(self) -> u8 {
        match self {
            Outcome::Broken | Outcome::Stopped | Outcome::Nothing => exit::OK,
            Outcome::OtherOwner => exit::HELD,
            Outcome::Unclear => exit::NO_QUORUM,
        }
    }
}
