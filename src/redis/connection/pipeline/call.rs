//! A call in flight on a connection: the script with one or several requests, or a command.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::node::{Action, Fault, ReleaseKind, Reply, Request};
use crate::protocol::set::restart_guard::Guard;
use crate::redis::connection::link::Link;
use crate::redis::scripts::lock::Item;
use crate::redis::wire::resp::Value;

/// The shortest silence that makes a connection suspect. Normally that takes half a budget, so that another connection can still
/// answer in time (T4).
const SHORTEST_SILENCE: Duration = Duration::from_millis(50);
/// The longest silence before that: a second connection costs little, and a lease cannot wait.
const LONGEST_SILENCE: Duration = Duration::from_millis(500);

/// A request, and where its reply goes.
pub(crate) struct PendingRequest {
    pub(crate) request: Request,
    /// The last moment, on the node's clock, at which the node may execute it (A9).
    pub(crate) latest: i64,
    pub(crate) budget: Duration,
    pub(crate) guard: Arc<Guard>,
    /// Why this node's confirmation of an extension does not count. `None` if it does. Boxed, because requests are moved often.
    pub(crate) objection: Option<Box<Fault>>,
    pub(crate) reply: oneshot::Sender<Result<Reply, Fault>>,
}

impl PendingRequest {
    /// Returns whether the caller has given up. If so, a request that is still queued is not sent (T3).
    pub(crate) fn is_abandoned(&self) -> bool {
        self.reply.is_closed()
    }

    pub(crate) fn answer(self, reply: Result<Reply, Fault>) {
        let reply = match (reply, self.objection) {
            // A stale heartbeat cuts the budget to zero. Report the objection, which tells whether a retry can help.
            (Ok(Reply::Extended) | Err(Fault::TooLate), Some(fault)) => Err(*fault),
            (reply, _) => reply,
        };
        // The caller may have given up.
        let _ = self.reply.send(reply);
    }

    /// Returns whether this release hands the lock over within the process: its acquire follows at once (W1).
    pub(crate) fn hands_lock_over(&self) -> bool {
        let is_handed_over = |kind| kind == ReleaseKind::HandedOver;
        matches!(self.request.action, Action::Release { notice: Some(notice), .. } if is_handed_over(notice.kind))
    }
}

pub(crate) struct InFlight {
    pub(crate) sent: Instant,
    /// A silence of this length makes the connection suspect (T4).
    pub(crate) suspect_after: Duration,
    pub(crate) sent_as: Sent,
}

pub(crate) enum Sent {
    Call(Call),
    Command(oneshot::Sender<Result<Value, Fault>>),
}

impl InFlight {
    pub(crate) fn call(call: Call, sent: Instant) -> InFlight {
        let budget = call
            .requests
            .iter()
            .map(|request| request.budget)
            .min()
            .unwrap_or_default();
        InFlight {
            sent,
            suspect_after: (budget / 2).clamp(SHORTEST_SILENCE, LONGEST_SILENCE),
            sent_as: Sent::Call(call),
        }
    }

    pub(crate) fn command(reply: oneshot::Sender<Result<Value, Fault>>, sent: Instant) -> InFlight {
        InFlight {
            sent,
            suspect_after: LONGEST_SILENCE,
            sent_as: Sent::Command(reply),
        }
    }

    pub(crate) fn is_batch(&self) -> bool {
        matches!(&self.sent_as, Sent::Call(call) if call.requests.len() > 1)
    }

    pub(crate) fn is_call(&self) -> bool {
        matches!(self.sent_as, Sent::Call(_))
    }

    pub(crate) fn fail(self, fault: &Fault) {
        match self.sent_as {
            Sent::Call(call) => answer_all(call.requests, &Err(fault.clone())),
            Sent::Command(reply) => drop(reply.send(Err(fault.clone()))),
        }
    }
}

pub(crate) struct Call {
    pub(crate) requests: Vec<PendingRequest>,
    /// Whether it was sent with the script's text, because the server does not know the digest.
    pub(crate) by_text: bool,
    /// When it was sent, in microseconds of our clock.
    pub(crate) sent: i64,
}

impl Call {
    pub(crate) fn items(&self) -> impl ExactSizeIterator<Item = Item<'_>> + Clone {
        self.requests.iter().map(|request| Item {
            request: &request.request,
            latest: request.latest,
            guard: &request.guard,
        })
    }

    /// Answers the requests. Returns those to be sent again over the same connection: they were not executed, or may be executed
    /// twice. Each batch comes with whether it carries the script's text.
    ///
    /// Fails if the reply does not fit the call. It may belong to another call, and then all later replies are mismatched, too.
    pub(crate) fn finish(self, link: &Link, reply: Value) -> Result<Vec<(bool, Vec<PendingRequest>)>, Fault> {
        let replies = link
            .examine(reply)
            .and_then(|reply| link.replies(self.sent, reply, self.items()));
        let Call {
            requests, by_text, ..
        } = self;
        match replies {
            // The server does not know the script, so it executed nothing: send again with the text (A8).
            Err(Fault::NoScript) if !by_text => return Ok(vec![(true, requests)]),
            // The server refuses the whole call if the user may not touch one key. Resend one by one: running twice is safe (A7).
            Err(Fault::NoPermission { .. } | Fault::Server { .. }) if requests.len() > 1 => {
                return Ok(requests
                    .into_iter()
                    .map(|request| (by_text, vec![request]))
                    .collect());
            }
            Err(fault) => {
                answer_all(requests, &Err(fault.clone()));
                if matches!(fault, Fault::Protocol { .. }) {
                    return Err(fault);
                }
            }
            Ok(replies) => requests
                .into_iter()
                .zip(replies)
                .for_each(|(request, reply)| request.answer(reply)),
        }
        Ok(Vec::new())
    }
}

pub(crate) fn answer_all(requests: Vec<PendingRequest>, reply: &Result<Reply, Fault>) {
    requests
        .into_iter()
        .for_each(|request| request.answer(reply.clone()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::OwnerToken;

    #[test]
    fn an_objection_stands_for_what_it_causes() {
        let answer = |reply, objection: Option<Fault>| {
            let (sender, mut answer) = oneshot::channel();
            let request = Request::new(
                "job".into(),
                OwnerToken::random(),
                Action::Extend {
                    ttl: Duration::from_secs(1),
                    guarded: true,
                },
            );
            let request = PendingRequest {
                request,
                latest: 0,
                budget: Duration::from_secs(1),
                guard: Arc::default(),
                objection: objection.map(Box::new),
                reply: sender,
            };
            request.answer(reply);
            answer.try_recv().unwrap()
        };
        let stale = || Some(Fault::Unregistered);
        for caused in [Ok(Reply::Extended), Err(Fault::TooLate)] {
            assert_eq!(answer(caused.clone(), None), caused);
            assert_eq!(answer(caused, stale()), Err(Fault::Unregistered));
        }
        for other in [Ok(Reply::Missing), Err(Fault::ReadOnly)] {
            assert_eq!(answer(other.clone(), stale()), other);
        }
    }
}
