//! [`Votes`]: a snapshot of every node's answer to one request. Errors include it, so that a user can see what each node replied.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::node::{DEFAULT_KEY_PREFIX, Fault, GuardAdvice, ListConflict, OwnerToken, Reply};
use crate::protocol::group::RefusalReason;
use crate::protocol::node::fault::wait::seconds;
use crate::protocol::quorum::{Lists, Tallies, Vote, quorum};
use crate::protocol::tie_break;
use crate::sys::millis;

/// Each node's answer to one request that was sent to all nodes.
///
/// `Display` writes one line: the counts, then each fault once, with the nodes that have it.
/// `Debug` writes the same line, so that an error from `main` can be read; `{:#?}` lists each answer.
#[derive(Clone, PartialEq, Eq)]
pub struct Votes {
    votes: Box<[NodeVote]>,
    /// Boxed, because every error contains `Votes`, and clippy rejects a user's function whose error has 128 bytes.
    details: Box<Details>,
}

/// What is known beside the answers.
#[derive(Clone, PartialEq, Eq)]
struct Details {
    /// Which of the nodes are members, and which are joining the node set.
    lists: Lists,
    refusal_reason: Option<RefusalReason>,
    guard: Option<GuardCase>,
    /// Whether the call's time ended while it was queued behind its own client. `AcquireError::Held` cannot get a field for this.
    timed_out_in_queue: bool,
    /// Whether old, long keys have split the vote, so that a retry will not help soon.
    split_by_stale_keys: bool,
}

/// Decides what an error advises about nodes in their restart guard.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum GuardCase {
    /// The nodes may be new, so `quorlock init` for this key prefix may end the guard.
    MayBeNew { key_prefix: Arc<str> },
    /// The nodes are known to have been in use, so the caller must wait.
    WasUsed,
    /// A detached lease expires before the guard lets a quorum confirm the lease, so a retry is useless.
    OutlastsLock,
}

/// One node's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeVote {
    /// The node's name: an address without credentials.
    pub node: Arc<str>,
    /// Its answer; `None` if the other nodes decided the outcome before it arrived.
    pub answer: Option<Result<Reply, Fault>>,
}

impl NodeVote {
    /// Returns how the answer counts. `None` if there is none.
    pub(crate) fn vote(&self) -> Option<Vote> {
        Some(self.answer.as_ref()?.as_ref().map_or(Vote::Fault, Reply::vote))
    }

    pub(crate) fn fault(&self) -> Option<&Fault> {
        self.answer.as_ref()?.as_ref().err()
    }
}

impl Votes {
    pub(crate) fn new(votes: Vec<NodeVote>) -> Self {
        let lists = Lists::single(votes.len());
        Votes::of_lists(votes, lists)
    }

    pub(crate) fn of_lists(votes: Vec<NodeVote>, lists: Lists) -> Self {
        Votes {
            votes: votes.into(),
            details: Box::new(Details {
                lists,
                refusal_reason: None,
                guard: None,
                timed_out_in_queue: false,
                split_by_stale_keys: false,
            }),
        }
    }

    pub(crate) fn set_guard_case(&mut self, case: GuardCase) {
        self.details.guard = Some(case);
    }

    pub(crate) fn set_timed_out_in_queue(&mut self, timed_out: bool) {
        self.details.timed_out_in_queue = timed_out;
    }

    pub(crate) fn set_split_by_stale_keys(&mut self, is_split: bool) {
        self.details.split_by_stale_keys = is_split;
    }

    pub(crate) fn are_split_by_stale_keys(&self) -> bool {
        self.details.split_by_stale_keys
    }

    pub(crate) fn timed_out_in_queue(&self) -> bool {
        self.details.timed_out_in_queue
    }

    /// Returns what to do about the nodes in their restart guard. `None` if there are no such nodes.
    pub(crate) fn guard_advice(&self) -> Option<GuardAdvice> {
        let faults = self.iter().filter_map(NodeVote::fault);
        let was_used = self.details.guard == Some(GuardCase::WasUsed);
        let key_prefix = match &self.details.guard {
            Some(GuardCase::MayBeNew { key_prefix }) => key_prefix,
            _ => DEFAULT_KEY_PREFIX,
        };
        GuardAdvice::of(faults, was_used, key_prefix)
    }

    pub(crate) fn guard_outlasts_lock(&self) -> bool {
        self.details.guard == Some(GuardCase::OutlastsLock)
    }

    pub(crate) fn set_refusal_reason(&mut self, refusal_reason: Option<RefusalReason>) {
        self.details.refusal_reason = refusal_reason;
    }

    /// Returns a description of the refusal if readers, a waiting writer or a full semaphore caused it.
    pub fn group_refusal(&self) -> Option<&'static str> {
        match self.details.refusal_reason? {
            RefusalReason::Readers => Some("readers have it"),
            RefusalReason::Reservation => Some("a writer waits for its readers, and goes first"),
            RefusalReason::Permit { .. } => Some("no permit is free"),
            RefusalReason::Semaphore | RefusalReason::Lock | RefusalReason::TooManyReaders => None,
        }
    }

    /// Returns why the attempt was refused, if readers, a waiting writer or a semaphore are the cause.
    pub(crate) fn refusal_reason(&self) -> Option<RefusalReason> {
        self.details.refusal_reason
    }

    /// Returns the votes without those of nodes that are joining the node set.
    pub(crate) fn of_members(&self) -> &[NodeVote] {
        &self.votes[self.details.lists.members()]
    }

    /// Returns a copy in which the remaining TTL of each held key is reduced by `age`.
    pub(crate) fn aged(&self, age: Duration) -> Votes {
        let mut votes = self.clone();
        for vote in &mut votes.votes {
            if let Some(Ok(Reply::Held {
                remaining: Some(left),
                ..
            })) = &mut vote.answer
            {
                *left = left.saturating_sub(age);
            }
        }
        votes
    }

    /// Turns refusals that this client's not yet deleted keys of earlier attempts or leases caused into faults. Returns whether
    /// deleting those keys may give a quorum.
    pub(crate) fn mark_own_leftovers(
        &mut self,
        mut is_own_leftover: impl FnMut(usize, OwnerToken) -> bool,
    ) -> bool {
        let mut own = 0;
        for (node, vote) in self.votes.iter_mut().enumerate() {
            if let Some(Ok(Reply::Held {
                holder: Some(holder), ..
            })) = vote.answer
                && is_own_leftover(node, holder)
            {
                vote.answer = Some(Err(Fault::OwnLeftover));
                own += 1;
            }
        }
        own > 0
            && self.details.lists.have_quorum(|node| {
                matches!(
                    self.votes[node].answer,
                    None | Some(Ok(Reply::Granted { .. }) | Err(Fault::OwnLeftover))
                )
            })
    }

    /// Replaces a node's answer by a later one.
    pub(crate) fn replace_answer(&mut self, node: usize, answer: Result<Reply, Fault>) {
        self.votes[node].answer = Some(answer);
    }

    /// Returns whether a quorum of nodes answered, with yes or no (R5).
    pub(crate) fn responsive(&self) -> bool {
        let mut tally = Tallies::new(self.details.lists);
        for (node, vote) in self.votes.iter().enumerate() {
            tally.record(node, vote.vote().unwrap_or(Vote::Fault));
        }
        tally.responsive() == Some(true)
    }

    /// Returns whether a quorum has said yes. While the node set is changing, that takes a quorum of each list.
    pub(crate) fn are_confirming(&self) -> bool {
        let has_said_yes = |node: usize| self.votes[node].vote() == Some(Vote::Yes);
        self.details.lists.have_quorum(has_said_yes)
    }

    /// Returns whether so many nodes have failed that no quorum is left. A node that is only excluded for a while, for example
    /// after a restart, does not count as failed (R2).
    pub(crate) fn out_of_reach(&self) -> bool {
        !self.have_quorum_without(|fault| !fault.is_temporary())
    }

    /// Returns whether a quorum is left without the nodes whose fault `is_excluded`.
    pub(crate) fn have_quorum_without(&self, is_excluded: impl Fn(&Fault) -> bool) -> bool {
        self.details
            .lists
            .have_quorum(|node| !self.votes[node].fault().is_some_and(&is_excluded))
    }

    pub(crate) fn any_fault(&self, predicate: impl Fn(&Fault) -> bool) -> bool {
        self.iter().filter_map(NodeVote::fault).any(predicate)
    }

    /// Returns the conflict if a node refused because other clients use a different node list.
    pub(crate) fn conflict(&self) -> Option<Arc<ListConflict>> {
        self.votes.iter().find_map(|vote| match &vote.answer {
            Some(Err(Fault::OtherNodes(conflict))) => Some(conflict.clone()),
            _ => None,
        })
    }

    /// Returns the nodes' votes, in the configured order of the nodes.
    pub fn iter(&self) -> impl Iterator<Item = &NodeVote> {
        self.votes.iter()
    }

    /// Returns how many nodes did what was asked.
    pub fn yes(&self) -> usize {
        self.count(Some(Vote::Yes))
    }

    /// Returns how many nodes refused.
    pub fn no(&self) -> usize {
        self.count(Some(Vote::No))
    }

    /// Returns how many nodes gave no vote because of a fault.
    pub fn faults(&self) -> usize {
        self.count(Some(Vote::Fault))
    }

    /// Returns how many nodes had not answered when the others had decided the outcome.
    pub fn outstanding(&self) -> usize {
        self.count(None)
    }

    /// Returns how many "yes" are needed: N/2 + 1 of the N nodes. While the node set is [changing](crate::change), N counts the old nodes,
    /// and a quorum of the new ones is needed, too.
    pub fn quorum(&self) -> usize {
        quorum(self.of_members().len())
    }

    /// Returns the owner token that a quorum of nodes holds. `None` if there is none.
    pub(crate) fn holder(&self) -> Option<OwnerToken> {
        tie_break::holder(self.owners().collect(), self.of_members().len())
    }

    /// Returns the owner token that each member names in its refusal.
    pub(crate) fn owners(&self) -> impl Iterator<Item = OwnerToken> {
        self.of_members().iter().filter_map(|vote| match vote.answer {
            Some(Ok(Reply::Held { holder, .. })) => holder,
            _ => None,
        })
    }

    /// Returns whether a quorum of the members has answered that the key is another client's.
    pub(crate) fn show_other_holder(&self) -> bool {
        self.members_with(Some(Ok(Reply::Foreign))) >= self.quorum()
    }

    /// Returns whether [`show_other_holder`](Self::show_other_holder) is false, but could become true with the outstanding answers.
    pub(crate) fn may_yet_show_other_holder(&self) -> bool {
        !self.show_other_holder()
            && self.members_with(Some(Ok(Reply::Foreign))) + self.members_with(None) >= self.quorum()
    }

    fn members_with(&self, answer: Option<Result<Reply, Fault>>) -> usize {
        self.of_members()
            .iter()
            .filter(|vote| vote.answer == answer)
            .count()
    }

    /// Returns how many nodes hold a key without an expiry. Such a key blocks the lock until somebody deletes it.
    pub(crate) fn endless(&self) -> usize {
        self.iter()
            .filter(|vote| matches!(vote.answer, Some(Ok(Reply::Held { remaining: None, .. }))))
            .count()
    }

    /// Returns the fault of a node that stores data in a format that this version cannot read, if there is such a node.
    pub(crate) fn unknown_format(&self) -> Option<&Fault> {
        self.iter()
            .filter_map(NodeVote::fault)
            .find(|fault| matches!(fault, Fault::UnknownFormat { .. }))
    }

    /// Returns the longest time until a holder's key expires; `None` if no such key was seen.
    pub fn longest_remaining(&self) -> Option<Duration> {
        self.votes
            .iter()
            .filter_map(|vote| match vote.answer {
                Some(Ok(Reply::Held { remaining, .. })) => remaining,
                _ => None,
            })
            .max()
    }

    /// As [`longest_remaining`](Self::longest_remaining), but ignores other owners' stale keys if a quorum
    /// names one holder. For messages.
    pub(crate) fn remaining_of_holder(&self) -> Option<Duration> {
        let Some(owner) = self.holder() else {
            return self.longest_remaining();
        };
        let of_owner = self.votes.iter().filter_map(|vote| match vote.answer {
            Some(Ok(Reply::Held { remaining, holder })) if holder == Some(owner) => remaining,
            _ => None,
        });
        of_owner.max()
    }

    /// Returns each fault, with the name of its node.
    pub(crate) fn named_faults(&self) -> impl Iterator<Item = (&str, &Fault)> {
        self.iter().filter_map(|vote| Some((&*vote.node, vote.fault()?)))
    }

    fn count_replies(&self, predicate: fn(Reply) -> bool) -> usize {
        self.iter()
            .filter(|vote| matches!(vote.answer, Some(Ok(reply)) if predicate(reply)))
            .count()
    }

    fn count(&self, wanted: Option<Vote>) -> usize {
        self.votes.iter().filter(|vote| vote.vote() == wanted).count()
    }
}

impl fmt::Debug for Votes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return f.debug_tuple("Votes").field(&self.votes).finish();
        }
        write!(f, "Votes({self})")
    }
}

impl fmt::Display for Votes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let guarded = self
            .iter()
            .filter_map(NodeVote::fault)
            .filter(|fault| fault.is_restart_guard())
            .count();
        let counts = [
            (self.yes(), "yes"),
            (
                self.count_replies(|reply| matches!(reply, Reply::Held { .. })),
                "held",
            ),
            (
                self.count_replies(|reply| matches!(reply, Reply::Missing | Reply::Unchecked)),
                "missing",
            ),
            (self.count_replies(|reply| reply == Reply::Foreign), "taken over"),
            (guarded, "in the restart guard"),
            (self.faults() - guarded, "faulty"),
            (self.outstanding(), "not waited for"),
        ];
        let plural = if self.votes.len() == 1 { "" } else { "s" };
        write!(f, "{} node{plural}, quorum {}", self.votes.len(), self.quorum())?;
        if self.details.lists.is_joint() {
            write!(
                f,
                " of the old and {} of the new",
                quorum(self.details.lists.target().len())
            )?;
        }
        let mut separator = ": ";
        for (count, what) in counts.into_iter().filter(|(count, _)| *count > 0) {
            write!(f, "{separator}{count} {what}")?;
            separator = ", ";
        }
        if let Some(remaining) = self.remaining_of_holder().filter(|time| time.as_millis() > 0) {
            write!(f, " (expires in {} unless renewed)", seconds(remaining))?;
        }
        if let Some(why) = self.group_refusal() {
            write!(f, "; {why}")?;
        }
        match self.endless() {
            0 => {}
            1 => f.write_str(" (1 key has no expiry: it never ends by itself)")?,
            count => write!(f, " ({count} keys have no expiry: they never end by themselves)")?,
        }
        if self.faults() > 0 {
            write!(f, "; {}", list_faults(self.named_faults()))?;
        }
        Ok(())
    }
}

/// Returns the faults as the beginning of a message, followed by "; ". Empty if there are none.
#[cfg_attr(not(feature = "_tool"), allow(dead_code))]
pub fn causes<'a>(faults: impl Iterator<Item = (&'a str, &'a Fault)>) -> String {
    let list = list_faults(faults);
    if list.is_empty() { list } else { list + "; " }
}

/// Returns the faults as the end of a message, behind ": ". Empty if there are none.
pub(crate) fn after_verdict<'a>(faults: impl Iterator<Item = (&'a str, &'a Fault)>) -> String {
    let list = list_faults(faults);
    if list.is_empty() {
        list
    } else {
        format!(": {list}")
    }
}

/// Returns each fault once, behind the nodes that have it. Nodes that wait for the same reason differ in
/// their times, so the longest wait stands for all of them.
pub fn list_faults<'a>(faults: impl Iterator<Item = (&'a str, &'a Fault)>) -> String {
    let (waiting, others): (Vec<_>, Vec<_>) = faults.partition(|(_, fault)| fault.gives_locks_in().is_some());
    let longest_like = |fault: &'a Fault| {
        let all = waiting.iter().map(|(_, other)| *other);
        all.filter(|other| {
            other.kind() == fault.kind() || (other.is_restart_guard() && fault.is_restart_guard())
        })
        .max_by_key(|other| other.gives_locks_in())
        .unwrap_or(fault)
    };
    let longest = waiting.iter().map(|&(node, fault)| (node, longest_like(fault)));
    once_each(others.into_iter().chain(longest))
}

/// Returns "a, b: cause; c: other cause".
pub(crate) fn once_each<'a>(causes: impl Iterator<Item = (&'a str, impl fmt::Display)>) -> String {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for (node, cause) in causes {
        let cause = cause.to_string();
        match groups.iter_mut().find(|(other, _)| *other == cause) {
            Some((_, nodes)) => nodes.push(node),
            None => groups.push((cause, vec![node])),
        }
    }
    let groups = groups
        .iter()
        .map(|(cause, nodes)| format!("{}: {cause}", nodes.join(", ")));
    groups.collect::<Vec<_>>().join("; ")
}

/// Returns a readable duration, to the millisecond.
pub(crate) fn short(duration: Duration) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_millis(millis(duration)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(remaining: &[u64]) -> Votes {
        let vote = |(number, &millis): (usize, &u64)| NodeVote {
            node: format!("n{number}").into(),
            answer: Some(Ok(Reply::Held {
                remaining: Some(Duration::from_millis(millis)),
                holder: None,
            })),
        };
        Votes::new(remaining.iter().enumerate().map(vote).collect())
    }

    #[test]
    fn a_quorum_of_only_the_old_list_does_not_confirm() {
        for (granting, is_confirmed) in [(3, false), (5, true)] {
            let vote = |number: usize| NodeVote {
                node: format!("n{number}").into(),
                answer: (number < granting).then_some(Ok(Reply::Granted { counter: None })),
            };
            let votes = Votes::of_lists((0..6).map(vote).collect(), Lists::joint(6, 3, 3));
            assert!(votes.yes() >= votes.quorum());
            assert_eq!(votes.are_confirming(), is_confirmed);
        }
    }

    #[test]
    fn nodes_that_wait_for_one_reason_share_the_longest_wait() {
        let evicted = |seconds| Fault::Evicted {
            remaining: Duration::from_secs(seconds),
            advice: None,
        };
        let replaced = Fault::Replaced {
            remaining: Duration::from_secs(60),
        };
        let faults = [("a", &evicted(20)), ("b", &replaced), ("c", &evicted(35))];
        assert_eq!(
            list_faults(faults.into_iter()),
            format!("a, c: {}; b: {replaced}", evicted(35))
        );
    }

    #[test]
    fn summary_uses_singular_and_plural() {
        for (votes, words) in [
            (held(&[0]), "1 node, quorum 1: 1 held"),
            (
                held(&[0, 1_500]),
                "2 nodes, quorum 2: 2 held (expires in 2s unless renewed)",
            ),
        ] {
            assert_eq!(votes.to_string(), words);
        }
    }
}
