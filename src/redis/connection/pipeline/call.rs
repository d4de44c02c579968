//! A request that waits for its reply, and the call or single command that carries it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::node::{Fault, QueueChange, ReleaseKind};
use crate::protocol::load_limit::RequestCounts;
use crate::protocol::set::restart_guard::Guard;
use crate::protocol::timeouts::{MAX_SILENCE, MIN_SILENCE};
use crate::redis::scripts::lock::{Item, Parking};
use crate::redis::wire::resp::Value;
use crate::request::key::{KeyMachine, NodeId, TrackedKey};
use crate::request::{Broadcast, Request, Responder};

/// A lock request, and the way back to its caller.
pub(super) struct PendingRequest {
    pub(super) responder: Responder,
    /// The request must not count after this time, in microseconds of the server's clock (A9).
    pub(super) deadline: i64,
    /// `None` for a deletion, which does not depend on the restart guard.
    pub(super) guard: Option<Arc<Guard>>,
    /// For a renewal: why this node's confirmation will not count. Boxed, because requests are moved often.
    pub(super) rejection: Option<Box<Fault>>,
    pub(super) route: Route,
    pub(super) parking: Parking,
    /// Whether the call must not declare the table of counters or a queue, because the user may lack the permission to them.
    pub(super) omits_optional_keys: bool,
}

/// How a request may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// As plain commands if it is a suitable acquire, and otherwise in the script.
    Any,
    Script,
    /// In the script. This is the pipeline's own deletion of a key without a vote, for which no caller waits.
    Undo,
}

impl PendingRequest {
    /// Returns one of the pipeline's own deletions.
    pub(super) fn undo(
        deletion: Request,
        tracked: Option<Arc<TrackedKey>>,
        node: NodeId,
        timeout: Duration,
    ) -> PendingRequest {
        let responder = Broadcast::new(deletion, tracked, 1).responder(0, node, Instant::now(), timeout);
        PendingRequest {
            responder,
            deadline: 0,
            guard: None,
            rejection: None,
            route: Route::Undo,
            parking: Parking::Forbidden,
            omits_optional_keys: false,
        }
    }

    pub(super) fn request(&self) -> &Request {
        self.responder.request()
    }

    /// Returns how long the caller waits for the reply.
    pub(super) fn timeout(&self) -> Duration {
        self.responder.timeout
    }

    pub(super) fn item(&self) -> Item<'_> {
        Item {
            request: self.request(),
            latest: self.deadline,
            guard: self.guard.as_deref().unwrap_or(&Guard::NONE),
            parking: self.parking,
            encoded: &self.responder.broadcast.encoded,
        }
    }

    /// Returns whether the caller has dropped its future. An abandoned request is not sent if it is still queued (T3).
    pub(super) fn is_abandoned(&self) -> bool {
        self.responder.is_abandoned()
    }

    /// Drops an abandoned request that was never written.
    pub(super) fn cancel(self) {
        if self.request().is_write() {
            self.responder.update_key(KeyMachine::write_cancelled);
        }
    }

    /// Returns whether this is the deletion of a key whose acquire was cancelled (A6).
    ///
    /// The node may have the owner's entry in the lock's queue, from an earlier attempt. An entry that stays costs only a turn, so its
    /// removal is given up if the connection has a backlog.
    pub(super) fn is_needless_deletion(&self) -> bool {
        let (request, responder) = (self.request(), &self.responder);
        let Some(tracked) = responder
            .broadcast
            .tracked
            .as_ref()
            .filter(|_| request.deletion().is_some())
        else {
            return false;
        };
        tracked.lock().on(responder.node).was_never_written()
            && (request.queue_change().is_none() || responder.made.elapsed() > responder.timeout / 2)
    }

    /// Returns whether this is the release of a lease, and not the cleanup of an attempt.
    pub(super) fn ends_hold(&self) -> bool {
        let notice = self.request().deletion().and_then(|deletion| deletion.notice);
        notice.is_some_and(|notice| notice.kind != ReleaseKind::Abandoned)
    }

    /// Returns whether this is a release that is followed at once by the next task's acquire (W1).
    pub(super) fn precedes_local_waiter(&self) -> bool {
        matches!(self.request().queue_change(), Some(QueueChange::StoreNextHead(_)))
    }
}

/// Something that was written to the connection, and has no reply yet.
pub(super) struct InFlight {
    pub(super) sent: Instant,
    /// The same time in microseconds of the client's uptime, for samples of the server's clock. Zero for a command.
    pub(super) sent_uptime: i64,
    /// The reply is overdue once the connection has been silent for this long (T4).
    pub(super) max_silence: Duration,
    /// The shortest timeout of the requests.
    pub(super) timeout: Duration,
    /// The requests of this call, and those together with the calls that were in flight before it.
    pub(super) own: RequestCounts,
    pub(super) with_earlier: RequestCounts,
    /// How long those earlier calls had gone without any reply when this call was sent.
    pub(super) prior_silence: Duration,
    /// The number of replies that the server will send.
    pub(super) replies: usize,
    /// Whether this is the last call of a batch. A batch has a script call, plain acquires, or both.
    pub(super) ends_batch: bool,
    pub(super) kind: Sent,
}

pub(super) enum Sent {
    /// One execution of the lock script, followed by `INFO stats` if a request depends on evictions. `has_text`
    /// marks a retry with `EVAL`, after the server has answered `NOSCRIPT`.
    Script {
        requests: Vec<PendingRequest>,
        has_text: bool,
    },
    /// Acquires as plain commands.
    Plain(Vec<PendingRequest>),
    Command(oneshot::Sender<Result<Value, Fault>>),
}

impl InFlight {
    pub(super) fn new(
        kind: Sent,
        replies: usize,
        ends_batch: bool,
        (sent, sent_uptime): (Instant, i64),
    ) -> InFlight {
        let (own, timeout) = match &kind {
            Sent::Script { requests, .. } | Sent::Plain(requests) => {
                let acquires = requests.iter().filter(|pending| pending.responder.is_acquire());
                let own = RequestCounts {
                    requests: requests.len(),
                    admitted: acquires.count(),
                };
                let shortest_timeout = requests.iter().map(PendingRequest::timeout).min();
                (own, shortest_timeout.unwrap_or_default())
            }
            Sent::Command(_) => (
                RequestCounts {
                    requests: 1,
                    admitted: 1,
                },
                Duration::MAX,
            ),
        };
        InFlight {
            sent,
            sent_uptime,
            // The other half of the timeout is left for a retry on a new connection.
            max_silence: (timeout / 2).clamp(MIN_SILENCE, MAX_SILENCE),
            timeout,
            own,
            with_earlier: own,
            prior_silence: Duration::ZERO,
            replies,
            ends_batch,
            kind,
        }
    }
}

pub(super) fn items(requests: &[PendingRequest]) -> impl ExactSizeIterator<Item = Item<'_>> + Clone {
    requests.iter().map(PendingRequest::item)
}

pub(super) fn fail_all(requests: Vec<PendingRequest>, fault: &Fault) {
    for request in requests {
        request.responder.answer(Err(fault.clone()));
    }
}
