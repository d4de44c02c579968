//! Makes an acquire's last attempt end with a clear answer: the lease, or a holder that a quorum names (W3).
//!
//! After a split vote, nobody may have the lock. A caller that is told "held" skips its work, so the loser of the tie-break waits for the
//! outcome. The loser only reads meanwhile, because another attempt would take the nodes that the winner needs.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use tokio::time::Instant;

use super::Acquire;
use super::split_vote::{LastAttempt, pause};
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::lock::lease::Lease;
use crate::lock::waiting::Attempt;
use crate::node::votes::{NodeVote, Votes};
use crate::node::{KeyState, KeyValue, OwnerToken, Reply};
use crate::protocol::quorum::quorum;
use crate::request::{Nodes, Voter};
use crate::sys::timer::{sleep_until, timeout};

/// Reads that take the request timeout divided by this show that the winner of the tie-break is not at work.
const READING_DIVISOR: u32 = 4;
/// A loser leaves free nodes to the winner for at least this long, or for two round trips.
const MIN_HEAD_START: Duration = Duration::from_millis(5);

/// What a node's key holds, without the times, which differ between nodes.
#[derive(PartialEq)]
enum Content {
    /// No key that would refuse an attempt for long, or the node cannot be read.
    Nothing,
    Owner(OwnerToken, Option<Duration>),
    Group(Vec<OwnerToken>),
    OtherLibrary,
}

impl Content {
    fn agrees_with(&self, other: &Content) -> bool {
        match (self, other) {
            (Content::Owner(owner, _), Content::Owner(other, _)) => owner == other,
            _ => self == other,
        }
    }
}

impl Acquire {
    /// Starts the time within which a split vote must resolve, unless that time runs already.
    pub(super) fn begin_last_attempt(&mut self) {
        let limit = self.settings.node_budget;
        self.last
            .get_or_insert_with(|| LastAttempt::until(Instant::now() + limit));
    }

    /// Makes attempts until the lock is granted or held, or until a split vote has outlasted the request timeout.
    pub(super) async fn last_attempt(&mut self) -> Result<Lease, AttemptFailure> {
        self.begin_last_attempt();
        let mut splits = 0;
        loop {
            match self.attempt(Attempt::default()).await {
                Ok(lease) => return Ok(lease),
                // Boxed, so that the future of a successful attempt is small.
                Err(failure) => Box::pin(self.await_outcome(failure, splits)).await?,
            }
            splits += 1;
        }
    }

    /// Waits until another attempt is worthwhile, or returns the final failure. `splits` counts the earlier attempts.
    pub(super) async fn await_outcome(
        &mut self,
        mut failure: AttemptFailure,
        splits: u32,
    ) -> Result<(), AttemptFailure> {
        let Some(end) = self
            .last
            .as_ref()
            .map(|last| last.decides_by)
            .filter(|_| failure.kind.is_split())
        else {
            return Err(failure);
        };
        let (began, runtime) = (Instant::now(), &self.context.runtime);
        if began >= end {
            failure.kind = FailureKind::Undecided;
            return Err(failure);
        }
        let patience = self.settings.node_budget / READING_DIVISOR;
        let reading = self.read_until_agreed(&failure, began + patience);
        let retry_at = match timeout(runtime, end - began, reading).await {
            Some(Err(votes)) => return Err(AttemptFailure::after(FailureKind::Held, &votes)),
            // Random, so that the losers do not split the vote again.
            Some(Ok(Content::Nothing)) => {
                let head_start = MIN_HEAD_START.max(2 * failure.round_trip) * (1 << splits.min(8));
                end.min(began + head_start.mul_f64(1.0 + fastrand::f64()).min(patience))
            }
            _ => began,
        };
        if let Some(last) = self.last.as_mut().filter(|_| began.elapsed() >= patience) {
            last.idle_rivals.extend(failure.votes.owners());
        }
        sleep_until(runtime, retry_at).await;
        Ok(())
    }

    /// Returns the content that a quorum of the members has, or their votes if that is an owner's key. The nodes of a busy group
    /// may never agree, so from `groups_until` on, any group is returned.
    async fn read_until_agreed(
        &self,
        split: &AttemptFailure,
        groups_until: Instant,
    ) -> Result<Content, Votes> {
        let nodes = self.context.nodes();
        let members = nodes.members();
        let reads = members.iter().enumerate().map(|(number, node)| {
            Box::pin(
                self.reads(node, split.round_trip)
                    .map(move |content| (number, content)),
            )
        });
        let mut reads = stream::select_all(reads);
        let mut latest: Vec<Option<Content>> = members.iter().map(|_| None).collect();
        while let Some((number, content)) = reads.next().await {
            latest[number] = None;
            let others = latest
                .iter()
                .flatten()
                .filter(|other| other.agrees_with(&content));
            let ends_anyway = matches!(content, Content::Group(_)) && Instant::now() >= groups_until;
            if others.count() + 1 < quorum(members.len()) && !ends_anyway {
                latest[number] = Some(content);
                continue;
            }
            let Content::Owner(holder, _) = content else {
                return Ok(content);
            };
            self.clients.look_up(holder);
            latest[number] = Some(content);
            return Err(refusals(&nodes, &latest));
        }
        Ok(Content::Nothing)
    }

    /// Reads the key on one node again and again. A node that is down yields nothing, because an attempt could not use it either.
    fn reads<'a>(
        &'a self,
        node: &'a Arc<dyn Voter>,
        round_trip: Duration,
    ) -> impl Stream<Item = Content> + 'a {
        let began = Instant::now();
        let read = move |()| async move {
            let next = Instant::now() + pause(round_trip, began.elapsed());
            sleep_until(&self.context.runtime, next).await;
            let content = match node.inspect(Arc::from([self.key.clone()])).await {
                Ok(states) => states.first().map(|state| self.content(node, state)),
                Err(fault) if fault.is_connection_closed() => None,
                Err(_) => Some(Content::Nothing),
            };
            Some((content, ()))
        };
        stream::unfold((), read).filter_map(ready)
    }

    fn content(&self, node: &Arc<dyn Voter>, state: &KeyState) -> Content {
        match &state.value {
            KeyValue::Owner(owner) if !self.cleanup.is_deleting(node, &self.key, *owner) => {
                Content::Owner(*owner, state.remaining)
            }
            KeyValue::Group(entries) => {
                let mut owners: Vec<_> = entries.iter().map(|entry| entry.owner).collect();
                owners.sort_unstable();
                Content::Group(owners)
            }
            KeyValue::Other(_) => Content::OtherLibrary,
            KeyValue::Owner(_) | KeyValue::Free | KeyValue::WrongType => Content::Nothing,
        }
    }
}

/// Returns the refusals with which nodes that have these contents would answer an attempt.
fn refusals(nodes: &Nodes, contents: &[Option<Content>]) -> Votes {
    let vote = |(number, node): (usize, &Arc<dyn Voter>)| NodeVote {
        node: node.name().clone(),
        answer: match contents.get(number) {
            Some(&Some(Content::Owner(owner, remaining))) => Some(Ok(Reply::Held {
                remaining,
                holder: Some(owner),
            })),
            _ => None,
        },
    };
    Votes::of_lists(nodes.iter().enumerate().map(vote).collect(), nodes.lists())
}
