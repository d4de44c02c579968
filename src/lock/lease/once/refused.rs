//! Reads a completion mark for a call that waits for the lock, or was refused it (L5, D3).
//!
//! Callers of a finished job take the lock only to read its mark, and so refuse each other. A mark on any node proves that the work is
//! done, so a refused caller may skip the work, too. A missing mark proves nothing, because the holder may be about to set it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use super::doubts::node_time;
use super::marks::{ALL_NODES_TIMEOUT, Key, marks_of};
use crate::lock::reads;
use crate::node::OwnerToken;
use crate::request::context::Context;
use crate::request::round::Round;
use crate::request::{Operation, Outcome, Request};
use crate::schedule::notes::Note;
use crate::schedule::occurrence::{Doubt, Occurrence, Progress};
use crate::schedule::period::DoneMark;
use crate::sys::timer::timeout;

/// Reads the marks and notes of one lock without a lease. Sets no mark or note, and repeats no request.
pub(crate) struct MarkReader<'a> {
    context: &'a Context,
    key: Arc<str>,
    request_timeout: Duration,
    /// All reads share this deadline, because they may delay a call whose own limit has passed.
    deadline: Instant,
}

impl<'a> MarkReader<'a> {
    pub(crate) fn new(context: &'a Context, key: Arc<str>, request_timeout: Duration) -> Self {
        MarkReader {
            context,
            key,
            request_timeout,
            deadline: Instant::now() + request_timeout.min(ALL_NODES_TIMEOUT),
        }
    }

    /// Returns whether a node shows in time that the work is done. `false` does not mean that the work is still to be done.
    pub(crate) async fn finds_done(&self, occurrence: &Occurrence) -> bool {
        let now = self.context.clock.wall_time();
        let lead = node_time(&self.context.nodes()).and_then(|there| occurrence.excessive_lead(now, there));
        if lead.is_some() {
            return false;
        }
        let says_done = |mark| match occurrence.period {
            Some(period) => period.is_done_by(mark, now),
            None => occurrence.progress(Some(mark)) == Progress::Done,
        };
        let reading = async {
            // Many waiters may reach their limits at once, and their reads must not delay this client's renewals (O1).
            if reads::admit(self.context).await.is_err() {
                return false;
            }
            let mut round = self.send(occurrence.period.is_none().then_some(&occurrence.key));
            while let Some(node) = round.next_answer().await {
                if matches!(round.outcome(node), Some(Outcome::Mark(Some(mark))) if says_done(mark)) {
                    return true;
                }
            }
            false
        };
        self.until_deadline(reading).await.unwrap_or(false)
    }

    /// Returns the reasons to doubt that a call which started at `started` was meant for `occurrence`, whose work is done (L8).
    pub(crate) async fn doubts(&self, occurrence: &Occurrence, started: SystemTime) -> Vec<Doubt> {
        let now = self.context.clock.wall_time();
        let clock = node_time(&self.context.nodes())
            .and_then(|there| occurrence.clock_skew_doubt(started, now, there));
        let (zones, early_starts) = tokio::join!(
            self.read_note(occurrence.zone_note()),
            // A host with a wrong clock may have written this note itself.
            self.read_note(occurrence.early_note().filter(|_| clock.is_none())),
        );
        let doubts = [
            clock,
            zones.into_iter().find_map(|note| occurrence.zone_doubt(note)),
            early_starts
                .into_iter()
                .find_map(|note| occurrence.early_doubt(note)),
            occurrence.near_the_end(started),
        ];
        doubts.into_iter().flatten().collect()
    }

    async fn read_note(&self, note: Option<Note>) -> Vec<DoneMark> {
        let Some(note) = note else {
            return Vec::new();
        };
        let mut round = self.send(Some(&note.key));
        self.until_deadline(round.verdict()).await;
        marks_of(&round).into_iter().flatten().collect()
    }

    fn send(&self, mark: Key<'_>) -> Round {
        let read = Operation::Mark {
            owner: OwnerToken::NOBODY,
            mark: mark.cloned(),
            set: None,
        };
        let request = Request::new(self.key.clone(), read);
        Round::start(
            &self.context.nodes(),
            &request,
            self.request_timeout,
            self.context,
        )
    }

    async fn until_deadline<W: Future>(&self, work: W) -> Option<W::Output> {
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        timeout(&self.context.runtime, time_left, work).await
    }
}
