//! Writes a batch of requests: one script call, followed by the acquires that can do without the script (T2, A10).

use std::borrow::Cow;
use std::collections::VecDeque;

use tokio::time::Instant;

use super::Pipeline;
use super::call::{InFlight, PendingRequest, Route, Sent, items};
use super::state::{MIN_PRUNE_LENGTH, State};
use super::window::MAX_BATCH_SIZE;
use crate::protocol::timeouts::{MAX_SILENCE, MIN_SILENCE};
use crate::redis::plain::{self, evictions};
use crate::redis::scripts::lock::{self, Target};
use crate::redis::scripts::table::TableAccess;
use crate::request::Operation;

/// An acquire goes without the script only if its timeout covers this many round trips: its own, the script's, and a margin.
const MIN_ROUND_TRIPS: u32 = 4;
/// A reply is late after this part of a request's timeout: 50 ms by default.
const LATE_DIVISOR: u32 = 60;
/// Other threads may have queued their requests between those of a multi-lock, but hardly more than this.
const LOOK_AHEAD: usize = 16;

impl Pipeline {
    /// Sends the oldest queued requests as one batch, and skips those that nobody needs.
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
        let plain = self.take_plain(state, &mut requests, now);
        let scripted = requests;
        let Some((link, writer)) = &mut state.socket else {
            // Answering here could deadlock, so the requests wait for the next change of connection.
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

    /// Removes from a batch the acquires that follow the script as plain commands.
    fn take_plain(
        &self,
        state: &State,
        batch: &mut Vec<PendingRequest>,
        now: Instant,
    ) -> Vec<PendingRequest> {
        if !batch.iter().any(|pending| pending.route == Route::Any) {
            return Vec::new();
        }
        let (Some(link), Some((node_time, round_trip))) = (state.link(), self.time.earliest_with_error(now))
        else {
            return Vec::new();
        };
        // A late node may have stalled, and would then execute a plain `SET` whenever it resumes (A12).
        let timeout = batch.first().map(PendingRequest::timeout).unwrap_or_default();
        let late_after = (timeout / LATE_DIVISOR).clamp(MIN_SILENCE, MAX_SILENCE);
        let late_after = late_after.max(round_trip.saturating_mul(MIN_ROUND_TRIPS));
        let is_late = state
            .in_flight
            .front()
            .is_some_and(|oldest| now - oldest.sent > late_after);
        if is_late || state.lost.has_orphans() {
            return Vec::new();
        }
        let target = link.target();
        // The script call goes first, and no later request of the same attempt may overtake its acquire (T1).
        let mut later_owners = Vec::new();
        for pending in batch.iter_mut().rev() {
            let request = pending.request();
            if pending.route != Route::Any {
                // An owner abandons its acquires before its deletion, so they cannot share a batch (A6).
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

/// Returns where a full batch must end, so that a multi-lock's requests stay in one call (C1). Only these share an owner across keys.
fn start_of_split_multi_lock(batch: &[PendingRequest], queue: &VecDeque<PendingRequest>) -> Option<usize> {
    let starts = queue.iter().take(LOOK_AHEAD).filter_map(|later| {
        let later = later.request();
        let owner = later.owner()?;
        batch.iter().position(|earlier| {
            let earlier = earlier.request();
            earlier.owner() == Some(owner) && earlier.key != later.key
        })
    });
    starts.filter(|start| *start > 0).min()
}

/// Returns the target for a script call: without the table of counters if one of the requests must omit it.
fn target_for<'a>(requests: &[PendingRequest], target: &'a Target) -> Cow<'a, Target> {
    if !requests.iter().any(|pending| pending.omits_optional_keys) {
        return Cow::Borrowed(target);
    }
    Cow::Owned(Target {
        table: TableAccess::Forbidden,
        ..target.clone()
    })
}
