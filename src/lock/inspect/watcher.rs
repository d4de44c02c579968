//! Waits until the present holders of a lock are gone, without taking the lock (H8).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::inspector::Inspector;
use super::watch::{POLL_INTERVAL, Reading, Watch};
use crate::error::WaitError;
use crate::node::{Holder, KeyValue};
use crate::options::{MAX_TTL, Wait};
use crate::protocol::quorum::quorum;
use crate::sys::timer::sleep_until;

/// The state of a lock after [`wait_for_release`](crate::LockRequest::wait_for_release). It may be out of date when it arrives.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitOutcome {
    /// Nobody holds the lock. It may have been free from the start.
    Free,
    /// The holder is gone, and another one has the lock already.
    #[non_exhaustive]
    NewHolder {
        /// The new holder, or one of several. `None` for another library's lock. [`identify`](crate::Redlock::identify) adds its
        /// description.
        holder: Option<Holder>,
    },
}

/// One call that waits for a release.
pub(crate) struct Watcher {
    pub(crate) resource: Arc<str>,
    pub(crate) watch: Arc<Watch>,
    pub(crate) inspector: Inspector,
    pub(crate) started: Instant,
    pub(crate) wait: Wait,
    /// How long an outage may last before [`Wait::Forever`] ends.
    pub(crate) outage_limit: Duration,
}

impl Watcher {
    pub(crate) async fn wait(self) -> Result<WaitOutcome, WaitError> {
        let context = &self.inspector.context;
        let mut readings = self.watch.readings.clone();
        let first = self.watch.ask();
        // The last read may have to wait for one that is in flight.
        let overtime = 2 * context.read_timeout + POLL_INTERVAL;
        let (mut last, mut end) = match self.wait {
            Wait::Try | Wait::Within(Duration::ZERO) => (Some(first), Some(Instant::now() + overtime)),
            Wait::Within(limit) => (None, self.started.checked_add(limit)),
            Wait::Forever => (None, None),
        };
        let (mut awaited, mut outage_since) = (None::<Vec<KeyValue>>, None);
        loop {
            let changed = tokio::select! {
                biased;
                () = sleep_until(&context.runtime, end.unwrap_or(Instant::now() + MAX_TTL)), if end.is_some() => None,
                changed = readings.changed() => Some(changed.map_err(|_| WaitError::ShutDown)?),
            };
            if changed.is_none() && last.is_none() {
                // The time is up. A release or an outage may have gone unannounced, so the answer needs a new read.
                (last, end) = (Some(self.watch.ask()), Some(Instant::now() + overtime));
                continue;
            }
            let reading = readings.borrow_and_update().clone();
            if reading.number >= first && reading.has_quorum() {
                // A holder has its key on a quorum, so the first quorum of answers includes each holder.
                let awaited = awaited.get_or_insert_with(|| reading.holders.keys().cloned().collect());
                awaited.retain(|holder| reading.may_be_held_by(holder));
                if awaited.is_empty()
                    && let Some(outcome) = self.outcome(&reading)
                {
                    return Ok(outcome);
                }
            }
            let is_last = last.is_some_and(|last| reading.number >= last);
            if is_last
                && let Some(holder) = awaited.iter().flatten().find(|holder| reading.is_held_by(holder))
            {
                return Err(WaitError::Held {
                    resource: self.resource.clone(),
                    waited: self.started.elapsed(),
                    holder: self.holder(holder),
                });
            }
            outage_since = is_outage(&reading).then(|| outage_since.unwrap_or_else(Instant::now));
            let is_outage_too_long =
                outage_since.is_some_and(|since: Instant| since.elapsed() >= self.outage_limit);
            if changed.is_none()
                || is_last && reading.is_complete
                || self.wait == Wait::Forever && is_outage_too_long
            {
                return Err(WaitError::NoQuorum {
                    resource: self.resource.clone(),
                    waited: self.started.elapsed(),
                    faults: reading.faults.clone(),
                });
            }
        }
    }

    /// Returns whether the lock is free or has a new holder. `None` if that depends on nodes that have not answered.
    fn outcome(&self, reading: &Reading) -> Option<WaitOutcome> {
        match reading.holders.keys().find(|holder| reading.is_held_by(holder)) {
            Some(holder) => Some(WaitOutcome::NewHolder {
                holder: self.holder(holder),
            }),
            None => reading.is_decided().then_some(WaitOutcome::Free),
        }
    }

    fn holder(&self, value: &KeyValue) -> Option<Holder> {
        match value {
            KeyValue::Owner(owner) => self.inspector.clients.holder(*owner),
            _ => None,
        }
    }
}

/// A node in its restart guard recovers by itself, so it is no part of an outage.
fn is_outage(reading: &Reading) -> bool {
    let failed = reading
        .faults
        .iter()
        .filter(|(_, fault)| !fault.is_restart_guard());
    reading.nodes - failed.count() < quorum(reading.nodes)
}
