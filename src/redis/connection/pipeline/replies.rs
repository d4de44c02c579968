//! Hands the replies of a call to its callers, or sends the requests again.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use tokio::time::Instant;

use super::Pipeline;
use super::call::{PendingRequest, Route, Sent, fail_all, items};
use crate::node::{Fault, Unfit};
use crate::protocol::node::event::Event;
use crate::redis::connection::link::Link;
use crate::redis::plain::evictions::evicted_keys;
use crate::redis::plain::{self, PlainResult};
use crate::redis::scripts::answer;
use crate::redis::scripts::lock::{Dialect, Parking};
use crate::redis::scripts::table::TableAccess;
use crate::redis::wire::resp::Value;
use crate::request::key::KeyMachine;
use crate::request::{Answer, Outcome};

impl Pipeline {
    /// Hands all `replies` to the oldest call in flight. Fails if they cannot belong to that call.
    pub(super) fn dispatch(&self, link: &Arc<Link>, replies: &mut Vec<Value>) -> Result<(), Fault> {
        let now = Instant::now();
        let oldest = {
            let mut state = self.state();
            state.last_reply = now;
            let oldest = state.in_flight.pop_front();
            if let Some(oldest) = &oldest {
                state.record_reply(oldest, now);
                self.capacity.store(state.capacity(), SeqCst);
            }
            let is_call = oldest
                .as_ref()
                .is_some_and(|oldest| !matches!(oldest.kind, Sent::Command(_)));
            let served_locks = is_call && !matches!(replies.first(), Some(Value::Error(_)));
            // Bypass `report`, which would wake the tasks that wait for a change of the node's health. A reply is no such change.
            let actions = state
                .node
                .handle(Event::Replied { served_locks }, self.time.uptime(now));
            if !actions.is_empty() {
                state.call_driver(actions);
            }
            oldest
        };
        let Some(oldest) = oldest else {
            return Err(Fault::protocol("a reply without a request"));
        };
        match oldest.kind {
            Sent::Script { requests, has_text } => {
                self.meter.answered(now - oldest.sent);
                let evictions = replies.get(1).and_then(evicted_keys);
                replies.truncate(1);
                let reply = replies.pop().unwrap_or(Value::Nil);
                self.finish_script(link, requests, has_text, reply, evictions, oldest.sent_uptime)
            }
            Sent::Plain(requests) => {
                self.meter.answered(now - oldest.sent);
                self.finish_plain(link, requests, replies, oldest.sent_uptime)
            }
            Sent::Command(caller) => {
                // The caller may have given up.
                let _ = caller.send(self.check_reply(link, replies.pop().unwrap_or(Value::Nil)));
                Ok(())
            }
        }
    }

    /// Answers the plain acquires that were granted, and retries the others with the script, which decides every other case (A10).
    fn finish_plain(
        &self,
        link: &Arc<Link>,
        requests: Vec<PendingRequest>,
        replies: &[Value],
        sent: i64,
    ) -> Result<(), Fault> {
        let checked = match plain::judge(replies, link.target(), items(&requests)) {
            Ok(checked) => checked,
            Err(fault) => {
                for pending in &requests {
                    self.state().lost.insert(pending, None);
                }
                self.report(Event::ServerChanged(link.id));
                fail_all(requests, &fault);
                return Err(fault);
            }
        };
        if let Some(server_time) = checked.node_time {
            self.time.observe(sent, server_time);
        }
        let mut undecided = Vec::new();
        for (pending, result) in requests.into_iter().zip(checked.results) {
            match result {
                PlainResult::Granted(outcome) => self.votes.pass(link, pending.responder, Ok(outcome)),
                PlainResult::NotSet | PlainResult::Void => undecided.push((pending, result)),
            }
        }
        if !undecided.is_empty() {
            self.repeat_in_script(link, undecided);
        }
        Ok(())
    }

    /// Sends one script call that deletes the keys which have failed the checks, and retries the acquires whose callers still wait.
    fn repeat_in_script(&self, link: &Arc<Link>, undecided: Vec<(PendingRequest, PlainResult)>) {
        let now = Instant::now();
        let mut requests = Vec::with_capacity(2 * undecided.len());
        // A caller abandons its acquire before it submits the key's deletion. Checking under this mutex ensures that the acquire is never
        // retried after that deletion, which would leave the key behind (A6).
        let mut state = self.state();
        for (mut pending, result) in undecided {
            state.scripted_cells.insert(
                link.target(),
                &pending.request().key,
                result == PlainResult::NotSet,
                now,
            );
            if result == PlainResult::Void {
                requests.extend(undo(&pending));
            }
            if !pending.is_abandoned() {
                pending.route = Route::Script;
                requests.push(pending);
            }
        }
        if !state.is_current(link) {
            state.lost.insert_call(&requests);
            drop(state);
            fail_all(requests, &Fault::connection_ended());
        } else if !requests.is_empty() {
            self.send(&mut state, requests, false);
        }
    }

    /// Answers the requests of a script call, or resends them. Fails on a malformed reply, since all later replies may then be mismatched.
    ///
    /// `evictions` is the node's `evicted_keys` count after the call, if it was requested and could be read.
    fn finish_script(
        &self,
        link: &Arc<Link>,
        mut requests: Vec<PendingRequest>,
        has_text: bool,
        reply: Value,
        evictions: Option<u64>,
        sent: i64,
    ) -> Result<(), Fault> {
        let decoded = self.decode(link, &requests, reply, sent);
        if decoded.as_ref().is_err_and(Fault::may_have_executed) {
            self.state().lost.insert_call(&requests);
        }
        match decoded {
            Ok(answers) => self.answer_all(link, requests, answers, evictions),
            // The server has not cached the script, so it has executed nothing. Resend the call with `EVAL` (A8).
            Err(Fault::NoScript) if !has_text => self.resend(link, requests, true),
            // One key that the ACL forbids fails the whole call. Resend the requests one by one, which is safe because they are
            // idempotent (A7).
            Err(Fault::NoPermission { .. } | Fault::Server { .. }) if requests.len() > 1 => {
                for request in requests {
                    self.resend(link, vec![request], has_text);
                }
            }
            // The forbidden key may be the one that stores a parked request. Stop parking on this connection.
            Err(Fault::NoPermission { .. })
                if requests.iter().any(|pending| pending.item().declares_parked()) =>
            {
                self.state().is_parking_forbidden = true;
                for pending in &mut requests {
                    pending.parking = Parking::Forbidden;
                }
                self.resend(link, requests, has_text);
            }
            // The forbidden key may be the table of fencing counters or the waiters' queue. A lock works without either (F7, W2).
            Err(Fault::NoPermission { .. })
                if requests
                    .iter()
                    .any(|pending| declares_optional_key(pending, link)) =>
            {
                for pending in &mut requests {
                    pending.omits_optional_keys = true;
                }
                self.resend(link, requests, has_text);
            }
            Err(fault @ Fault::Protocol { .. }) => {
                fail_all(requests, &fault);
                return Err(fault);
            }
            Err(fault) => {
                let answers = vec![Err(fault); requests.len()];
                self.answer_all(link, requests, answers, evictions);
            }
        }
        Ok(())
    }

    /// Applies the checks that the script cannot make, and answers the callers. A grant does not count if the node may have evicted keys,
    /// and its key is deleted if the eviction count has changed (A10). A renewal does not count if the key has not passed the checks (A11).
    fn answer_all(
        &self,
        link: &Arc<Link>,
        requests: Vec<PendingRequest>,
        mut answers: Vec<Answer>,
        evictions: Option<u64>,
    ) {
        let mut deletions = Vec::new();
        for (pending, answer) in requests.iter().zip(&mut answers) {
            let (item, responder) = (pending.item(), &pending.responder);
            if pending.route == Route::Undo {
                responder.update_key(|key| key.undo_answered(answer.is_ok()));
                if answer.is_err() {
                    self.state().lost.insert(pending, None);
                }
            } else if answer.as_ref().is_ok_and(Outcome::is_grant)
                && plain::may_have_evicted(&item, evictions)
            {
                *answer = Err(if evictions.is_some() {
                    deletions.extend(undo(pending));
                    let remaining = item.guard.length(item.guarded().unwrap_or_default());
                    let advice = link.target().eviction_advice;
                    Fault::Evicted { remaining, advice }
                } else {
                    // Do not delete the key. A repair may have found an existing key that still counts as a vote, and no restart guard
                    // would protect the lease against that key's loss.
                    self.state().lost.insert(pending, None);
                    let message = "INFO stats has failed, so evictions cannot be ruled out".into();
                    Fault::Server { message }
                });
            } else if responder.needs_review()
                && let Ok(outcome) = *answer
                && let Some(reviewed) = responder.update_key(|key| key.review(outcome))
            {
                *answer = reviewed;
            }
        }
        if !deletions.is_empty() {
            let mut state = self.state();
            if state.is_current(link) {
                self.send(&mut state, deletions, false);
            } else {
                state.lost.insert_call(&deletions);
            }
        }
        for (pending, answer) in requests.into_iter().zip(answers) {
            let answer = match (answer, pending.rejection) {
                // A renewal whose vote does not count fails with the reason for that. This also replaces `TooLate`, which results from the
                // request's deadline being cut short when the node's last heartbeat expires. Only the real cause shows whether a retry can
                // help.
                (Ok(Outcome::Extended) | Err(Fault::TooLate), Some(fault)) => Err(*fault),
                (answer, _) => answer,
            };
            self.votes.pass(link, pending.responder, answer);
        }
    }

    /// Decodes the lock script's reply into one answer for each request, and takes a sample of the server's clock from it.
    fn decode(
        &self,
        link: &Link,
        requests: &[PendingRequest],
        reply: Value,
        sent: i64,
    ) -> Result<Vec<Answer>, Fault> {
        let reply = self
            .check_reply(link, reply)
            .inspect_err(|fault| self.report_if_server_changed(link, fault))?;
        let decoded = answer::read(reply, link.target(), items(requests))
            .inspect_err(|_| self.report(Event::ServerChanged(link.id)))?;
        if let Some(server_time) = decoded.node_time {
            self.time.observe(sent, server_time);
        }
        for answer in &decoded.answers {
            if let Err(fault) = answer {
                self.report_if_server_changed(link, fault);
            }
        }
        Ok(decoded.answers)
    }

    /// Converts an error reply into a fault, and reports a cluster's redirection to the state machine.
    fn check_reply(&self, link: &Link, reply: Value) -> Result<Value, Fault> {
        match reply.into_result() {
            Err(Fault::Unfit(Unfit::ClusterMember)) if link.target().dialect != Dialect::Standalone => {
                self.report(Event::SlotMoved(link.id));
                Err(Fault::slot_moving())
            }
            result => result,
        }
    }

    fn report_if_server_changed(&self, link: &Link, fault: &Fault) {
        if fault.shows_changed_server() {
            self.report(Event::ServerChanged(link.id));
        }
    }

    /// Resends the requests whose callers still wait. A caller that has given up may have sent a release already, and its acquire
    /// must not arrive after that release (A6).
    fn resend(&self, link: &Arc<Link>, mut requests: Vec<PendingRequest>, has_script_text: bool) {
        // Lock before the check, so that any later release is written after these requests.
        let mut state = self.state();
        requests.retain(|request| !request.is_abandoned());
        if requests.is_empty() {
            return;
        }
        if !state.is_current(link) {
            state.lost.insert_call(&requests);
            drop(state);
            return fail_all(requests, &Fault::connection_ended());
        }
        // These requests will be executed after requests that were submitted later. A new generation tells callers that a deletion may have
        // overtaken its acquire (A6).
        self.generation.fetch_add(1, SeqCst);
        self.send(&mut state, requests, has_script_text);
    }
}

/// Returns whether the request declares the table of fencing counters or the waiters' queue, and could be retried without them.
fn declares_optional_key(pending: &PendingRequest, link: &Link) -> bool {
    let (item, target) = (pending.item(), link.target());
    let declares_table = item.uses_counter() && target.table != TableAccess::Forbidden;
    !pending.omits_optional_keys && (declares_table || item.declares_queue(target))
}

/// Returns the deletion for an acquire or repair that has failed its checks. Marks the key as unchecked, so that it confirms no renewal in
/// the meantime (A11). `None` once a second client has rescued the lease (L10).
fn undo(write: &PendingRequest) -> Option<PendingRequest> {
    let (responder, request) = (&write.responder, write.request());
    if responder.update_key(KeyMachine::begin_undo) == Some(false) {
        return None;
    }
    let deletion = request.undo();
    Some(PendingRequest::undo(
        deletion,
        responder.broadcast.tracked.clone(),
        responder.node,
        responder.timeout,
    ))
}
