//! The part of the pipeline that runs in the driver's task: reads replies, sends queued requests, and notices overdue replies.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll};

use tokio::time::{Instant, Sleep, sleep_until};

use super::Pipeline;
use super::call::{Call, PendingRequest, Sent, fail_all};
use super::state::State;
use crate::node::{Answer, Fault, Unfit};
use crate::protocol::node::event::Event;
use crate::redis::connection::link::Link;
use crate::redis::scripts::answer;
use crate::redis::scripts::lock::Dialect;
use crate::redis::wire::resp::Value;
use crate::redis::wire::socket::Reader;

/// What the node's I/O task must do next.
enum Work {
    SendQueued,
    /// The state machine has new actions, or a new timeout.
    AttendToMachine,
}

impl Pipeline {
    /// Reads replies and sends queued requests, until the node's state machine has new actions or a new timeout. Fails if
    /// the connection breaks. Cancel safe.
    pub(crate) async fn serve(&self, link: &Arc<Link>, reader: &mut Reader) -> Result<(), Fault> {
        let mut silence_timer = pin!(sleep_until(Instant::now()));
        self.state().silence_deadline = None;
        loop {
            match poll_fn(|cx| self.poll_work(link, reader, silence_timer.as_mut(), cx)).await? {
                Work::AttendToMachine => return Ok(()),
                Work::SendQueued => {
                    // Other tasks that are ready to run may add their requests to the same call.
                    tokio::task::yield_now().await;
                    let mut state = self.state();
                    if state.may_send() {
                        self.send_queued(&mut state);
                    }
                }
            }
        }
    }

    /// Dispatches all replies that have arrived, and then looks for other work.
    fn poll_work(
        &self,
        link: &Arc<Link>,
        reader: &mut Reader,
        silence_timer: Pin<&mut Sleep>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Work, Fault>> {
        while let Poll::Ready(reply) = reader.poll_reply(cx) {
            self.dispatch(link, reply?)?;
        }
        let mut state = self.state();
        if !state.driver.will_wake(cx.waker()) {
            state.driver = cx.waker().clone();
        }
        state.flush();
        if let Some(fault) = state.write_error.take() {
            return Poll::Ready(Err(fault));
        }
        if poll_overdue(&mut state, silence_timer, cx).is_ready() && !state.node.is_suspect() {
            let actions = state
                .node
                .handle(Event::ReplyOverdue, self.time.uptime(Instant::now()));
            state.call_driver(actions);
        }
        if state.needs_driver {
            Poll::Ready(Ok(Work::AttendToMachine))
        } else if state.may_send() && !state.queue.is_empty() {
            Poll::Ready(Ok(Work::SendQueued))
        } else {
            Poll::Pending
        }
    }

    /// Hands a reply to the oldest call in flight. Fails if the reply cannot belong to that call.
    fn dispatch(&self, link: &Arc<Link>, reply: Value) -> Result<(), Fault> {
        let now = Instant::now();
        let oldest = {
            let mut state = self.state();
            state.last_reply = now;
            let oldest = state.in_flight.pop_front();
            let is_call = oldest.as_ref().is_some_and(|oldest| oldest.is_call());
            let served_locks = is_call && !matches!(reply, Value::Error(_));
            // No `report` here: a reply does not change the node's health, and must not wake its waiters.
            let actions = state
                .node
                .handle(Event::Replied { served_locks }, self.time.uptime(now));
            if !actions.is_empty() {
                state.call_driver(actions);
            }
            oldest
        };
        let Some(oldest) = oldest else {
            return Err(Fault::Protocol {
                detail: "a reply without a request".into(),
            });
        };
        match oldest.kind {
            Sent::Call(call) => {
                self.meter.answered(now - oldest.sent);
                self.finish_call(link, call, reply)
            }
            Sent::Command(caller) => {
                // The caller may have given up.
                let _ = caller.send(self.check_reply(link, reply));
                Ok(())
            }
        }
    }

    /// Answers the requests of a call, or resends them. Fails on a malformed reply, since all later replies may then be mismatched.
    fn finish_call(&self, link: &Arc<Link>, call: Call, reply: Value) -> Result<(), Fault> {
        match self.decode(link, &call, reply) {
            Ok(answers) => {
                for (request, answer) in call.requests.into_iter().zip(answers) {
                    request.answer(answer);
                }
            }
            // The server does not know the script's digest, so it has executed nothing (A8).
            Err(Fault::NoScript) if !call.has_script_text => self.resend(link, call.requests, true),
            // One forbidden key fails the whole call. Resend the requests one by one, which is safe because they are idempotent (A7).
            Err(Fault::NoPermission { .. } | Fault::Server { .. }) if call.requests.len() > 1 => {
                for request in call.requests {
                    self.resend(link, vec![request], call.has_script_text);
                }
            }
            Err(fault) => {
                fail_all(call.requests, &fault);
                if matches!(fault, Fault::Protocol { .. }) {
                    return Err(fault);
                }
            }
        }
        Ok(())
    }

    /// Decodes the lock script's reply into one answer for each request, and takes a sample of the server's clock from it.
    fn decode(&self, link: &Link, call: &Call, reply: Value) -> Result<Vec<Answer>, Fault> {
        let reply = self
            .check_reply(link, reply)
            .inspect_err(|fault| self.report_if_server_changed(link, fault))?;
        let decoded = answer::read(reply, link.target(), call.items())
            .inspect_err(|_| self.report(Event::ServerChanged(link.id)))?;
        if let Some(server_time) = decoded.node_time {
            self.time.observe(call.sent, server_time);
        }
        for answer in &decoded.replies {
            if let Err(fault) = answer {
                self.report_if_server_changed(link, fault);
            }
        }
        Ok(decoded.replies)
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
        debug_assert!(
            state.is_current(link),
            "only the task that reads replies replaces the connection"
        );
        // These requests are now behind later ones. A new generation tells callers that they cannot rely on the order (A6).
        self.generation.fetch_add(1, SeqCst);
        self.send(&mut state, requests, has_script_text, Instant::now());
    }
}

/// Ready if a reply is overdue (T4). Otherwise arms the timer, but resets it only to an earlier time: most requests then cost no
/// timer operation.
fn poll_overdue(state: &mut State, mut timer: Pin<&mut Sleep>, cx: &mut Context<'_>) -> Poll<()> {
    loop {
        if state.silence_deadline.is_some() && timer.as_mut().poll(cx).is_ready() {
            state.silence_deadline = None;
        }
        let Some(due) = state.overdue_at() else {
            return Poll::Pending;
        };
        if due <= Instant::now() {
            return Poll::Ready(());
        }
        if state.silence_deadline.is_some_and(|armed| armed <= due) {
            return Poll::Pending;
        }
        // The next iteration polls the timer, which registers this task's waker.
        timer.as_mut().reset(due);
        state.silence_deadline = Some(due);
    }
}
