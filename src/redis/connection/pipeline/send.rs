//! Writes a batch of requests: one script call, followed by the *plain* acquires, which use ordinary commands because those cost the server
//! less than the script (T2, A10).

use std::borrow::Cow;
use std::collections::VecDeque;

use tokio::time::Instant;

use super::Pipeline;
use super::batches::MAX_BATCH_SIZE;
use super::call::{InFlight, PendingRequest, Route, Sent, items};
use super::state::{MIN_PRUNE_LENGTH, State};
use crate::protocol::timeouts::{MAX_SILENCE, MIN_SILENCE};
use crate::redis::plain::{self, evictions};
use crate::redis::scripts::lock::{self, Target};
use crate::redis::scripts::table::TableAccess;
use crate::request::Operation;

/// An acquire is sent as plain commands only if its timeout covers this many round trips: one for the plain commands, one for a retry with
/// the script, and a margin.
const MIN_ROUND_TRIPS: u32 = 4;
/// A reply counts as late after the request timeout divided by this number, which is 50 ms by default.
const LATE_REPLY_DIVISOR: u32 = 60;
/// How many queued requests are searched for the rest of a multi-lock. Other threads may have queued requests between the multi-lock's
/// requests, but rarely more than this.
const MULTI_LOCK_LOOKAHEAD: usize = 16;

impl Pipeline {
    /// Sends the oldest queued requests as one batch. Skips abandoned requests, and deletions of keys that were never written.
    pub(super) fn send_queued(&self, state: &mut State) {
        let mut requests = Vec::with_capacity(state.queue.len().min(MAX_BATCH_SIZE));
        while requests.len() < MAX_BATCH_SIZE {
            match state.queue.pop_front() {
                Some(request) => requests.extend(state.if_needed(request)),
                None => {
                    state.prune_at = MIN_PRUNE_LENGTH;
                    break;
                }
            }
        }
        if let Some(start) = start_of_split_multi_lock(&requests, &state.queue) {
            for request in requests.drain(start..).rev() {
                state.queue.push_front(request);
            }
        }
        if !requests.is_empty() {
            self.send(state, requests, false);
        }
    }

    /// Writes one batch to the connection, which must exist. The state stays locked meanwhile, so no other request can overtake these.
    pub(super) fn send(&self, state: &mut State, mut requests: Vec<PendingRequest>, has_script_text: bool) {
        debug_assert!(state.socket.is_some());
        let now = Instant::now();
        state.is_batching = requests.len() > 1;
        if let Some((link, _)) = &state.socket {
            for release in requests.iter().filter(|pending| pending.ends_hold()) {
                state
                    .scripted_cells
                    .released(link.target(), &release.request().key);
            }
        }
        let plain = self.take_plain_acquires(state, &mut requests, now);
        let scripted = requests;
        let Some((link, writer)) = &mut state.socket else {
            // Answering runs the caller's code, which could deadlock on the mutex that is held here. So the requests stay queued until the
            // connection changes.
            state.queue.extend(scripted.into_iter().chain(plain));
            return;
        };
        let sent = (now, self.time.micros_at(now));
        let mut script_call = None;
        if !scripted.is_empty() {
            let digest = if has_script_text { None } else { link.digest() };
            let has_info = evictions::needs_info(items(&scripted));
            let commands = 1 + usize::from(has_info);
            let to = writer.next_commands(commands);
            lock::encode(
                digest,
                &target_for(&scripted, link.target()),
                items(&scripted),
                to,
            );
            if has_info {
                to.extend_from_slice(evictions::INFO_STATS);
            }
            let call = Sent::Script {
                requests: scripted,
                has_text: has_script_text,
            };
            script_call = Some(InFlight::new(call, commands, plain.is_empty(), sent));
        }
        let mut plain_call = None;
        if !plain.is_empty() {
            let commands = plain::command_count(items(&plain));
            plain::encode(link.target(), items(&plain), writer.next_commands(commands));
            plain_call = Some(InFlight::new(Sent::Plain(plain), commands, true, sent));
        }
        for call in script_call.into_iter().chain(plain_call) {
            state.track(call);
        }
        state.flush();
    }

    /// Removes and returns the acquires that can be sent as plain commands, after the batch's script call.
    fn take_plain_acquires(
        &self,
        state: &State,
        batch: &mut Vec<PendingRequest>,
        now: Instant,
    ) -> Vec<PendingRequest> {
        if !batch.iter().any(|pending| pending.route == Route::Any) {
            return Vec::new();
        }
        // The error of the estimate of the node's clock is about one round trip.
        let (Some(link), Some((node_time, round_trip))) = (state.link(), self.time.earliest_with_error(now))
        else {
            return Vec::new();
        };
        // A node whose reply is late may have stalled. Unlike a script call, a plain `SET` has no deadline, so the node would execute it
        // whenever it resumes (A12).
        let timeout = batch.first().map(PendingRequest::timeout).unwrap_or_default();
        let late_after = (timeout / LATE_REPLY_DIVISOR).clamp(MIN_SILENCE, MAX_SILENCE);
        let late_after = late_after.max(round_trip.saturating_mul(MIN_ROUND_TRIPS));
        let is_late = state
            .in_flight
            .front()
            .is_some_and(|oldest| now - oldest.sent > late_after);
        if is_late || state.lost.has_orphans() {
            return Vec::new();
        }
        let target = link.target();
        // The script call is written before the plain commands. So an acquire must use the script if a later request of the same owner
        // does, or that request would overtake the acquire (T1).
        let mut later_owners = Vec::new();
        for pending in batch.iter_mut().rev() {
            let request = pending.request();
            if pending.route != Route::Any {
                // Releases are ignored: an owner abandons its queued acquires before it releases, so the two never share a batch (A6).
                if !matches!(request.operation, Operation::Release { .. }) {
                    later_owners.push(request.owner());
                }
                continue;
            }
            let is_plain = plain::is_suitable(&pending.item(), target, node_time)
                && round_trip.saturating_mul(MIN_ROUND_TRIPS) <= pending.timeout()
                && !state.scripted_cells.contains(target, request)
                && !later_owners.contains(&request.owner());
            if !is_plain {
                pending.route = Route::Script;
            }
        }
        if batch.iter().all(|pending| pending.route == Route::Any) {
            return std::mem::take(batch);
        }
        batch
            .extract_if(.., |pending| pending.route == Route::Any)
            .collect()
    }
}

/// Returns the index at which a full batch must be cut, so that a multi-lock's requests stay in one script call (C1). Only a multi-lock
/// uses one owner token for several keys.
fn start_of_split_multi_lock(batch: &[PendingRequest], queue: &VecDeque<PendingRequest>) -> Option<usize> {
    let starts = queue.iter().take(MULTI_LOCK_LOOKAHEAD).filter_map(|later| {
        let later = later.request();
        let owner = later.owner()?;
        batch.iter().position(|earlier| {
            let earlier = earlier.request();
            earlier.owner() == Some(owner) && earlier.key != later.key
        })
    });
    starts.filter(|start| *start > 0).min()
}

/// Returns the target for a script call. The table of fencing counters is marked as forbidden if a request must not declare it, because the
/// Redis user may lack the ACL permission.
fn target_for<'a>(requests: &[PendingRequest], target: &'a Target) -> Cow<'a, Target> {
    if !requests.iter().any(|pending| pending.omits_optional_keys) {
        return Cow::Borrowed(target);
    }
    Cow::Owned(Target {
        table: TableAccess::Forbidden,
        ..target.clone()
    })
}
