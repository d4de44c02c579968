//! Waits until the present holders of a lock are gone, without taking the lock (H8).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch::Receiver;
use tokio::time::Instant;

use super::inspector::Inspector;
use super::watch::{Reading, Watch};
use crate::error::WaitError;
use crate::lock::reads::{MAX_REPETITIONS, unless_frozen};
use crate::node::{Holder, KeyValue};
use crate::options::Wait;
use crate::protocol::quorum::quorum;
use crate::request::context::Context;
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

impl Watch {
    /// Waits until the lock's present holders are gone. An outage ends [`Wait::Forever`] after `outage_limit`.
    pub(crate) async fn wait(
        &self,
        resource: Arc<str>,
        inspector: &Inspector,
        wait: Wait,
        outage_limit: Duration,
    ) -> Result<WaitOutcome, WaitError> {
        let describe = |key: &KeyValue| key.owner().and_then(|owner| inspector.clients.holder(owner));
        let (mut readings, first) = (self.readings.clone(), self.ask());
        // The last read may have to wait for one that is in flight.
        let overtime = inspector.context.read_timeout * 5 / 2;
        let (mut last, mut end) = match wait {
            Wait::Try | Wait::Within(Duration::ZERO) => (Some(first), Some(Instant::now() + overtime)),
            Wait::Within(limit) => (None, Instant::now().checked_add(limit)),
            Wait::Forever => (None, None),
        };
        let (mut awaited, mut outage_since) = (None::<Vec<KeyValue>>, None::<Instant>);
        let mut freezes = 0;
        loop {
            let next = next_wakeup(&inspector.context, &mut readings, end);
            let wakeup = if last.is_some() && freezes < MAX_REPETITIONS {
                unless_frozen(&inspector.context, next)
                    .await
                    .unwrap_or(Ok(Wakeup::Thawed))?
            } else {
                next.await?
            };
            freezes += usize::from(wakeup == Wakeup::Thawed);
            let is_time_up = wakeup == Wakeup::TimeIsUp;
            if wakeup == Wakeup::Thawed || is_time_up && last.is_none() {
                // A release or an outage may have gone unannounced, so the answer needs a new read.
                last = Some(self.ask());
                end = Some(Instant::now() + overtime);
                continue;
            }
            let reading = readings.borrow_and_update().clone();
            let is_last = last.is_some_and(|last| reading.number >= last);
            if reading.number >= first && reading.has_quorum() {
                // A holder has its key on a quorum, so the first quorum of answers includes each holder.
                let awaited = awaited.get_or_insert_with(|| reading.holders.keys().cloned().collect());
                awaited.retain(|holder| reading.may_be_held_by(holder));
                let still = reading.sure_holders().find(|holder| awaited.contains(holder));
                if is_last && let Some(holder) = still.map(describe) {
                    return Err(WaitError::Held { resource, holder });
                }
                match reading.sure_holders().next().map(describe) {
                    Some(holder) if awaited.is_empty() => return Ok(WaitOutcome::NewHolder { holder }),
                    None if awaited.is_empty() && reading.is_decided() => return Ok(WaitOutcome::Free),
                    _ => {}
                }
            }
            outage_since = is_outage(&reading).then(|| outage_since.unwrap_or_else(Instant::now));
            let is_long_outage = outage_since.is_some_and(|since| since.elapsed() >= outage_limit);
            if is_time_up && self.is_held_up_since(Instant::now() - inspector.context.read_timeout, inspector)
            {
                // A call that has waited behind a holder reports that holder (O4).
                let is_awaited = |holder: &&KeyValue| awaited.iter().flatten().any(|other| other == *holder);
                return Err(match reading.sure_holders().find(is_awaited).map(describe) {
                    Some(holder) => WaitError::Held { resource, holder },
                    None => WaitError::Overloaded { resource },
                });
            }
            if is_time_up || is_last && reading.is_complete || wait == Wait::Forever && is_long_outage {
                let faults = reading.faults.clone();
                return Err(WaitError::NoQuorum { resource, faults });
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Wakeup {
    NewReading,
    TimeIsUp,
    /// The process was frozen during the last read, which therefore has not had its time (H9).
    Thawed,
}

async fn next_wakeup(
    context: &Context,
    readings: &mut Receiver<Arc<Reading>>,
    end: Option<Instant>,
) -> Result<Wakeup, WaitError> {
    tokio::select! {
        biased;
        () = sleep_until(&context.runtime, end.unwrap_or_else(Instant::now)), if end.is_some() => Ok(Wakeup::TimeIsUp),
        changed = readings.changed() => changed.map(|()| Wakeup::NewReading).map_err(|_| WaitError::ShutDown),
    }
}

/// A node in its restart guard recovers by itself, so it is no part of an outage.
fn is_outage(reading: &Reading) -> bool {
    let faults = reading.faults.iter();
    let failed = faults.filter(|(_, fault)| !fault.is_restart_guard()).count();
    reading.nodes - failed < quorum(reading.nodes)
}
