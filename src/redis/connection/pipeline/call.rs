//! A request that waits for its reply, and the script call or plain command that carries it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::node::{Action, Answer, Fault, ReleaseKind, Reply, Request};
use crate::protocol::set::restart_guard::Guard;
use crate::protocol::timeouts::{MAX_SILENCE, MIN_SILENCE};
use crate::redis::scripts::lock::Item;
use crate::redis::wire::resp::Value;

/// A lock request, and the channel for its reply.
pub(super) struct PendingRequest {
    pub(super) request: Request,
    /// The server rejects the request after this time, in microseconds of the server's clock (A9).
    pub(super) deadline: i64,
    /// How long the caller waits for the reply.
    pub(super) timeout: Duration,
    pub(super) guard: Arc<Guard>,
    /// For a renewal: why this node's confirmation will not count. Boxed, because requests are moved often.
    pub(super) rejection: Option<Box<Fault>>,
    pub(super) reply: oneshot::Sender<Answer>,
}

impl PendingRequest {
    /// Returns whether the caller has dropped its future. An abandoned request is not sent if it is still queued (T3).
    pub(super) fn is_abandoned(&self) -> bool {
        self.reply.is_closed()
    }

    pub(super) fn answer(self, answer: Answer) {
        let answer = match (answer, self.rejection) {
            // The deadline is cut short when the node's last heartbeat expires, which causes `TooLate`. Report the real
            // cause instead, because it shows whether a retry can help.
            (Ok(Reply::Extended) | Err(Fault::TooLate), Some(fault)) => Err(*fault),
            (answer, _) => answer,
        };
        // The caller may have given up.
        let _ = self.reply.send(answer);
    }

    /// Returns whether this is a release that passes the lock to a task of this process, whose acquire follows at once (W1).
    pub(super) fn hands_lock_over(&self) -> bool {
        matches!(self.request.action, Action::Release { notice: Some(notice), .. } if notice.kind == ReleaseKind::HandedOver)
    }
}

/// Something that was written to the connection, and has no reply yet.
pub(super) struct InFlight {
    pub(super) sent: Instant,
    /// The reply is overdue once the connection has been silent for this long (T4).
    pub(super) max_silence: Duration,
    pub(super) kind: Sent,
}

pub(super) enum Sent {
    Call(Call),
    Command(oneshot::Sender<Result<Value, Fault>>),
}

impl InFlight {
    pub(super) fn call(call: Call, sent: Instant) -> InFlight {
        let shortest_timeout = call.requests.iter().map(|request| request.timeout).min();
        InFlight {
            sent,
            // The other half of the timeout is left for a retry on a new connection.
            max_silence: (shortest_timeout.unwrap_or_default() / 2).clamp(MIN_SILENCE, MAX_SILENCE),
            kind: Sent::Call(call),
        }
    }

    pub(super) fn command(reply: oneshot::Sender<Result<Value, Fault>>, sent: Instant) -> InFlight {
        InFlight {
            sent,
            max_silence: MAX_SILENCE,
            kind: Sent::Command(reply),
        }
    }

    pub(super) fn is_batch(&self) -> bool {
        matches!(&self.kind, Sent::Call(call) if call.requests.len() > 1)
    }

    pub(super) fn is_call(&self) -> bool {
        matches!(self.kind, Sent::Call(_))
    }

    pub(super) fn fail(self, fault: &Fault) {
        match self.kind {
            Sent::Call(call) => fail_all(call.requests, fault),
            Sent::Command(reply) => drop(reply.send(Err(fault.clone()))),
        }
    }
}

/// One execution of the lock script, for one or more requests.
pub(super) struct Call {
    pub(super) requests: Vec<PendingRequest>,
    /// Whether the call is a retry with `EVAL`, after the server has answered `NOSCRIPT`.
    pub(super) has_script_text: bool,
    /// When the call was sent, in microseconds of the client's uptime.
    pub(super) sent: i64,
}

impl Call {
    pub(super) fn items(&self) -> impl ExactSizeIterator<Item = Item<'_>> + Clone {
        self.requests.iter().map(|pending| Item {
            request: &pending.request,
            latest: pending.deadline,
            guard: &pending.guard,
        })
    }
}

pub(super) fn fail_all(requests: Vec<PendingRequest>, fault: &Fault) {
    for request in requests {
        request.answer(Err(fault.clone()));
    }
}

pub(super) fn connection_ended() -> Fault {
    connection_lost("the connection has ended")
}

pub(super) fn connection_lost(reason: &str) -> Fault {
    Fault::ConnectionLost {
        reason: reason.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::OwnerToken;

    #[test]
    fn rejection_replaces_the_replies_it_causes() {
        let answer = |reply, rejection: Option<Fault>| {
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
                deadline: 0,
                timeout: Duration::from_secs(1),
                guard: Arc::default(),
                rejection: rejection.map(Box::new),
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
