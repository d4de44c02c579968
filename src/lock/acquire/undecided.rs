//! Makes an acquire's last attempt end with a clear answer: the lease, or a holder that a quorum names (W3).
//!
//! After a split vote, nobody may have the lock. A caller that is told "held" skips its work, so the loser of the tie-break waits for the
//! outcome. The loser only reads meanwhile, because another attempt would take the nodes that the winner needs.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use tokio::time::Instant;

use super::AcquireCall;
use crate::lock::deadline::SHORTEST_EXTRA_TIME;
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::node::votes::{NodeVote, Votes};
use crate::node::{KeyState, KeyValue, OwnerToken, Reply};
use crate::protocol::quorum::quorum;
use crate::protocol::split_vote::{Phase, backoff, late_after, pause};
use crate::request::admission::Admission;
use crate::request::round::wait_for_returning_node;
use crate::request::{Nodes, Voter};
use crate::sys::timer::sleep_until;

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

impl AcquireCall {
    /// After a split vote, waits until another attempt is worthwhile. Otherwise returns the call's final failure.
    pub(super) async fn resolve_last_split(
        &mut self,
        failure: AttemptFailure,
    ) -> Result<Admission, AttemptFailure> {
        if !failure.kind.is_split() {
            return Err(failure);
        }
        self.retry.deadline.end_wait_if_due();
        self.retry.deadline.begin_extra_time(failure.began);
        match self
            .retry
            .deadline
            .phase(failure.began, self.round_trip(failure.round_trip))
        {
            Phase::Waiting => return Err(failure),
            Phase::ExtraTime => tokio::select! {
                biased;
                outcome = self.yield_to_winner(&failure) => outcome?,
                () = self.end_of_extra_time(&failure) => {}
            },
            Phase::Over => self.await_connecting_node(&failure).await?,
        }
        self.retry.rivals.record(&failure.votes, failure.began);
        Ok(Admission::for_further_step())
    }

    /// Waits until a quorum of the nodes agrees. Fails if that quorum shows a holder.
    async fn yield_to_winner(&self, split: &AttemptFailure) -> Result<(), AttemptFailure> {
        let began = Instant::now();
        let elapsed = self.retry.deadline.extra_time_used();
        let groups_until = began + late_after(self.round_trip(split.round_trip)) + elapsed;
        let agreed = self.read_until_agreed(split, groups_until).await;
        let content = agreed.map_err(|votes| AttemptFailure::after(FailureKind::Held, votes))?;
        if content == Content::Nothing {
            let backoff = backoff(split.round_trip, elapsed, fastrand::f64());
            sleep_until(&self.context.runtime, began + backoff).await;
        }
        Ok(())
    }

    /// Waits for a node that the attempt could not ask yet. Without such a node, the call is undecided (D3).
    async fn await_connecting_node(&self, split: &AttemptFailure) -> Result<(), AttemptFailure> {
        if let Some(limit) = self.retry.deadline.time_left_to_connect(split.began)
            && wait_for_returning_node(&split.votes, self.settings.guard, limit, &self.context).await
        {
            // A node that fails each request at once must not cause a busy loop.
            let backoff = backoff(Duration::ZERO, Duration::ZERO, fastrand::f64());
            sleep_until(&self.context.runtime, Instant::now() + backoff).await;
            return Ok(());
        }
        Err(AttemptFailure {
            kind: FailureKind::Undecided,
            ..split.clone()
        })
    }

    async fn end_of_extra_time(&self, split: &AttemptFailure) {
        loop {
            let left = self
                .retry
                .deadline
                .extra_time_left(split.began, self.round_trip(split.round_trip));
            if left.is_zero() {
                return;
            }
            // In steps, because the extra time shrinks when slow nodes recover.
            sleep_until(
                &self.context.runtime,
                Instant::now() + left.min(SHORTEST_EXTRA_TIME),
            )
            .await;
        }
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
        let read = move |repeats: u32| async move {
            let next = Instant::now() + pause(node.round_trip().unwrap_or(round_trip), repeats);
            sleep_until(&self.context.runtime, next).await;
            let content = match node.inspect(Arc::from([self.key.clone()])).await {
                Ok(states) => states.first().map(|state| self.content(node, state)),
                Err(fault) if fault.is_connection_closed() => None,
                Err(_) => Some(Content::Nothing),
            };
            Some((content, repeats + 1))
        };
        stream::unfold(0, read).filter_map(ready)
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
