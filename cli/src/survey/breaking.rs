//! Breaks a lock: asks its holder to stop, deletes its keys, and classifies the outcome.

use std::time::Duration;

use quorlock::cli::{InspectionExt, RedlockExt};
use quorlock::node::{OwnerToken, Reply};
use quorlock::{ConfigError, Inspection, LockStatus, Redlock, Votes};

use super::dead_holders::known_window;
use crate::connect::locking::LIBRARY_DEFAULT_GUARD_WINDOW;
use crate::connect::nodes::forgetful;
use crate::exit;

/// How long a holder has to acknowledge a request to stop. This must exceed one second, because a holder
/// subscribes to such requests only one second after acquiring the lock.
pub(crate) const STOP_ACK_TIMEOUT: Duration = Duration::from_secs(3);
/// The end of a lock does not show that its holder has stopped.
const CHECK_JOB: &str = "check that the holder's job has ended";
/// Why the absence of a key does not show that a lease has ended, and what to do about it.
pub(crate) const MAY_LACK_KEYS: &str = "restarted or emptied nodes may have lost a holder's keys. Such a holder works on \
    until its next renewal fails, so check that its job has ended";

/// Returns the owner to break if the user did not select one. `None` if the lock has no owner, or has
/// several.
pub(crate) fn sole_owner(lock: &Inspection) -> Option<OwnerToken> {
    let sharers: Vec<_> = lock.holding_sharers().collect();
    match sharers[..] {
        [only] => Some(only.owner),
        _ => lock.owner(),
    }
}

/// Asks the holder to stop and release the lock, then deletes any keys that remain. The holder has
/// `ack_timeout` to acknowledge the request. With `None`, the keys are deleted without asking. `on_waiting`
/// is told for how long at most a holder that has acknowledged is awaited.
pub(crate) async fn stop_and_break(
    redlock: &Redlock,
    resource: &str,
    owner: OwnerToken,
    ack_timeout: Option<Duration>,
    on_waiting: &(dyn Fn(Duration) + Sync),
) -> Result<(Outcome, Votes), ConfigError> {
    // The read would cost a timeout beside a hung node, so it is made only if a node may have lost keys.
    let (mut is_undecided, mut has_long_keys) = (false, false);
    if !forgetful(redlock).is_empty() {
        let lock = redlock.inspect(resource).await?;
        let window = known_window(redlock, None).unwrap_or(LIBRARY_DEFAULT_GUARD_WINDOW);
        is_undecided = lock.is_undecided_about(owner);
        has_long_keys = lock.owners_outlasting(window).contains(&owner);
    }
    let has_ended = match ack_timeout {
        Some(limit) => {
            redlock
                .ask_to_stop_and_report(resource, owner, limit, on_waiting)
                .await?
        }
        None => false,
    };
    let votes = redlock.break_lock(resource, owner).await?;
    let is_deleted_everywhere = votes.yes() > 0 && have_all_replied(&votes);
    let outcome = match Outcome::of(&votes) {
        Outcome::Unclear => Outcome::Unclear,
        _ if has_ended => Outcome::Ended,
        // A restart is what leaves long keys on a minority, so their removal must work during its guard (H5).
        Outcome::Broken if has_long_keys && is_deleted_everywhere => Outcome::Broken,
        Outcome::Broken | Outcome::Nothing if is_undecided => Outcome::KeysMayBeLost,
        // The replies do not say whether the other keys belong to one holder, or only split the vote.
        Outcome::OtherOwner if is_deleted_everywhere => match redlock.inspect(resource).await?.status {
            LockStatus::Held => Outcome::OtherOwner,
            _ => Outcome::Broken,
        },
        outcome => outcome,
    };
    Ok((outcome, votes))
}

/// The outcome of breaking a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// At least one node deleted the key. A quorum of nodes is now free, or no node has this owner's key and
    /// nobody else holds the lock.
    Broken,
    /// The lock ended after the holder was asked to stop. The work may go on: the lease may have expired, and `hold` releases at its
    /// deadline whatever its program does.
    Ended,
    /// There was nothing to break: a quorum of nodes had no key, and no node had this owner's key.
    Nothing,
    /// So many nodes have another owner's key that this owner cannot have a quorum.
    OtherOwner,
    /// Too few nodes replied to determine whether the lock is broken.
    Unclear,
    /// The owner's keys are gone, but its lease may have rested on keys that a node has lost (H10).
    KeysMayBeLost,
}

impl Outcome {
    /// Classifies the nodes' replies to the deletion.
    pub(crate) fn of(votes: &Votes) -> Outcome {
        let gone = count_replies(votes, |reply| {
            matches!(reply, Reply::Released { .. } | Reply::Missing)
        });
        let other = count_replies(votes, |reply| matches!(reply, Reply::Foreign));
        let quorum = votes.quorum();
        if gone >= quorum && votes.yes() == 0 {
            Outcome::Nothing
        } else if gone >= quorum {
            Outcome::Broken
        } else if votes.iter().count() - other < quorum {
            Outcome::OtherOwner
        } else {
            Outcome::Unclear
        }
    }

    /// Returns the outcome's name in JSON output.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Outcome::Broken | Outcome::Ended => "broken",
            Outcome::Nothing => "nothing_to_break",
            Outcome::OtherOwner => "other_owner",
            Outcome::Unclear | Outcome::KeysMayBeLost => "unclear",
        }
    }

    /// Describes the outcome of breaking a lock.
    pub(crate) fn words(self, votes: &Votes) -> String {
        let deleted = votes.yes();
        let nodes = votes.iter().count();
        match self {
            Outcome::Nothing => {
                "there was nothing to break: no node that answered has this owner's key".to_owned()
            }
            // The holder may have keys on those nodes, and repairs the others if it cannot learn of the deletion (H5).
            Outcome::Broken if !have_all_replied(votes) => format!(
                "broken: deleted on {deleted} of {nodes} nodes, but not every node has answered, so a running holder may restore its \
                 keys: check again with `quorlock show`, and {CHECK_JOB}"
            ),
            Outcome::Broken => format!("broken: deleted on {deleted} of {nodes} nodes; {CHECK_JOB}"),
            Outcome::Ended => format!("broken: the lock ended after the request to stop; {CHECK_JOB}"),
            Outcome::OtherOwner => {
                let others = count_replies(votes, |reply| matches!(reply, Reply::Foreign));
                format!(
                    "not broken: another owner's key is on {others} of {nodes} nodes; check with `quorlock show`"
                )
            }
            Outcome::KeysMayBeLost => format!(
                "it is not known whether the lease has ended: deleted on {deleted} of {nodes} nodes, but {MAY_LACK_KEYS}"
            ),
            Outcome::Unclear => format!(
                "not known to be broken: deleted on {deleted} of {nodes} nodes, {} needed. Break it again: until a quorum has \
                 deleted it, a running holder sets its key again",
                votes.quorum()
            ),
        }
    }

    /// Describes the outcome of `break --counter`, which deletes a fencing counter that is implausibly far
    /// ahead.
    pub(crate) fn describe_counter_break(self, votes: &Votes) -> String {
        let deleted = votes.yes();
        let nodes = votes.iter().count();
        match self {
            Outcome::Nothing => {
                "there was nothing to break: no node that answered has a fencing counter that is years ahead of the clock"
                    .to_owned()
            }
            Outcome::Broken | Outcome::Ended => format!("counter deleted on {deleted} of {nodes} nodes"),
            Outcome::OtherOwner | Outcome::Unclear | Outcome::KeysMayBeLost => {
                format!(
                    "counter deleted on {deleted} of {nodes} nodes, which is too few ({votes}): mend the cause, and run this again"
                )
            }
        }
    }

    /// Returns the CLI's exit code for this outcome.
    pub(crate) fn code(self) -> u8 {
        match self {
            Outcome::Broken | Outcome::Ended | Outcome::Nothing => exit::OK,
            Outcome::OtherOwner => exit::HELD,
            Outcome::Unclear | Outcome::KeysMayBeLost => exit::NO_QUORUM,
        }
    }
}

/// Returns whether every node has executed the deletion, whatever it found.
pub(crate) fn have_all_replied(votes: &Votes) -> bool {
    votes.iter().all(|vote| matches!(vote.answer, Some(Ok(_))))
}

fn count_replies(votes: &Votes, is_counted: fn(&Reply) -> bool) -> usize {
    votes
        .iter()
        .filter_map(|vote| vote.answer.as_ref()?.as_ref().ok())
        .filter(|reply| is_counted(reply))
        .count()
}
