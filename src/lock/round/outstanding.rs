//! One request to one node, as a future. It resends the request once if the connection is replaced (A8), normalises the reply, and
//! checks that the reply is valid for the request.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, FutureExt};
use tokio::time::Instant;

use crate::lock::context::Context;
use crate::node::{Action, Detail, Fault, Fencing, NodeState, Reply, Request};
use crate::node::{Answer, Broadcast, Nodes, PendingAnswer};
use crate::protocol::fencing::credible;
use crate::protocol::group::Share;

/// A request that has not been answered yet. It has no timer: the caller enforces the timeout.
pub(crate) struct Outstanding {
    pub(crate) node_number: usize,
    shared: Arc<SharedRequest>,
    /// The number of the connection before the request was sent.
    connection: Option<u64>,
    /// If the request was resent, why its first copy failed (A8). Boxed to keep this struct small, because resends are rare.
    pub(super) first_fault: Option<Box<Fault>>,
    /// Set by a reply about a group or a queue.
    pub(super) detail: Option<Detail>,
    call: Call,
}

/// What the requests of one round have in common.
pub(super) struct SharedRequest {
    broadcast: Arc<Broadcast>,
    nodes: Nodes,
    context: Context,
}

/// The future of a node's own answer.
pub(crate) type Call = Either<PendingAnswer, BoxFuture<'static, Answer>>;

impl Future for Outstanding {
    type Output = (usize, Answer);

    fn poll(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        loop {
            let answer = ready!(self.call.poll_unpin(cx));
            if let Err(fault) = &answer
                && self.should_resend(fault)
            {
                self.first_fault = Some(Box::new(fault.clone()));
                self.resend();
                continue;
            }
            let action = self.shared.broadcast.request.action;
            let answer = match (answer, self.first_fault.as_deref().cloned()) {
                (Err(_), Some(first)) => Err(first),
                // The first copy may have deleted the key, so this reply does not show that the lock was lost (E7).
                (Ok(Reply::Missing | Reply::Foreign), Some(first))
                    if matches!(action, Action::Release { .. }) =>
                {
                    Err(first)
                }
                (answer, _) => answer.and_then(|reply| validate(self.normalize(reply), action)),
            };
            return Poll::Ready((self.node_number, answer));
        }
    }
}

impl Outstanding {
    /// Returns whether the request failed because its connection broke, and a new connection is up before the timeout (A8).
    fn should_resend(&self, fault: &Fault) -> bool {
        let node = &self.shared.nodes[self.node_number];
        matches!(fault, Fault::ConnectionLost { .. })
            && self.first_fault.is_none()
            && self.connection.is_some()
            && self.connection < node.connection()
            && matches!(node.status(), NodeState::Up { .. })
            && !self.time_left().is_zero()
    }

    /// Converts a reply about a group or a queue into that of a plain lock. Keeps the detail, and logs a
    /// disagreement about the number of permits.
    fn normalize(&mut self, reply: Reply) -> Reply {
        let (reply, detail) = reply.normalize();
        if let Some(Detail::OtherLimit(other_limit)) = detail {
            self.warn_of_other_limit(other_limit);
        }
        self.detail = detail;
        reply
    }

    /// Warns, once for each semaphore and limit, that clients disagree about the number of permits.
    fn warn_of_other_limit(&self, other_limit: u16) {
        let Request { key, share, .. } = &self.shared.broadcast.request;
        if let Some(Share::Permit { limit, .. }) = share
            && self.shared.context.history().mark_other_limit(key, other_limit)
        {
            tracing::warn!(
                target: "quorlock::acquire",
                key = &**key,
                "this client's limit of permits is {limit}, and another one's is {other_limit}. The larger limit holds until \
                 all clients of the semaphore agree."
            );
        }
    }

    fn resend(&mut self) {
        let SharedRequest {
            broadcast,
            nodes,
            context,
        } = &*self.shared;
        let _entered = context.runtime.enter();
        let request = Request {
            is_resent: true,
            ..broadcast.request.clone()
        };
        self.call = Either::Right(nodes[self.node_number].call(request, self.time_left()));
    }

    fn time_left(&self) -> Duration {
        let broadcast = &self.shared.broadcast;
        broadcast.timeout.saturating_sub(broadcast.made.elapsed())
    }

    /// Returns the future of the node's own answer, which is neither resent nor validated.
    pub(crate) fn into_call(self) -> Call {
        self.call
    }
}

/// Waits until one of the requests is answered, and removes it from the list. Returns `None` if the list is empty. Cancel safe.
pub(super) async fn take_next(outstanding: &mut Vec<Outstanding>) -> Option<(Outstanding, Answer)> {
    poll_fn(|cx| {
        if outstanding.is_empty() {
            return Poll::Ready(None);
        }
        for index in 0..outstanding.len() {
            if let Poll::Ready((_, answer)) = outstanding[index].poll_unpin(cx) {
                return Poll::Ready(Some((outstanding.swap_remove(index), answer)));
            }
        }
        Poll::Pending
    })
    .await
}

/// Returns the broadcast of these requests if it will notify of all their answers, so that no task has to poll them meanwhile.
pub(crate) fn common_broadcast(outstanding: &[Outstanding]) -> Option<Arc<Broadcast>> {
    let shared = &outstanding.first()?.shared;
    let is_covered = |request: &Outstanding| {
        matches!(request.call, Either::Left(_)) && Arc::ptr_eq(&request.shared, shared)
    };
    outstanding
        .iter()
        .all(is_covered)
        .then(|| shared.broadcast.clone())
}

/// Sends a request to one node.
pub(crate) fn ask(
    nodes: &Nodes,
    number: usize,
    request: Request,
    timeout: Duration,
    context: &Context,
) -> Outstanding {
    SharedRequest::new(nodes, request, Instant::now(), timeout, context).ask(number)
}

impl SharedRequest {
    /// The request names the version of the node set, so that a node can reject an outdated client (N2).
    pub(super) fn new(
        nodes: &Nodes,
        mut request: Request,
        made: Instant,
        timeout: Duration,
        context: &Context,
    ) -> Arc<SharedRequest> {
        let view = nodes.view();
        request.view = view.id;
        request.origin = view.origin;
        request.floor = view.floor;
        Arc::new(SharedRequest {
            broadcast: Broadcast::new(request, made, timeout, nodes.len()),
            nodes: nodes.clone(),
            context: context.clone(),
        })
    }

    /// Sends the request to the node with this number.
    pub(super) fn ask(self: &Arc<Self>, number: usize) -> Outstanding {
        let connection = self.nodes[number].connection();
        Outstanding {
            node_number: number,
            shared: self.clone(),
            connection,
            first_fault: None,
            detail: None,
            call: self.call(number),
        }
    }

    fn call(&self, number: usize) -> Call {
        let Broadcast { request, timeout, .. } = &*self.broadcast;
        let node = &self.nodes[number];
        let (responder, answer) = self.broadcast.channel(number);
        // A server that lost its data is not the member that the node set names, so it may only execute deletions (N10).
        if !request.is_deletion() && self.nodes.excludes(number) {
            responder.answer(Err(Fault::NoMember));
        } else if let Some(unused) = node.submit(responder) {
            drop(answer);
            drop(unused);
            let _entered = self.context.runtime.enter();
            return Either::Right(node.call(request.clone(), *timeout));
        }
        Either::Left(answer)
    }
}

/// Returns the reply, or a protocol fault if that kind of reply is impossible for the request.
fn validate(reply: Reply, action: Action) -> Answer {
    let is_valid = match action {
        Action::Acquire { fencing, .. } => return validate_grant(reply, fencing),
        Action::Heal { fencing, .. } => return validate_grant(reply, fencing.map(|(fencing, _)| fencing)),
        Action::Raise { token } => match reply {
            Reply::Raised { counter } => counter >= token,
            reply => matches!(reply, Reply::Missing | Reply::Foreign),
        },
        Action::Extend { .. } => matches!(reply, Reply::Extended | Reply::Missing | Reply::Foreign),
        Action::Announce(_) => matches!(reply, Reply::Announced),
        Action::Proclaim { .. } => matches!(reply, Reply::Announced | Reply::Missing | Reply::Foreign),
        Action::Release { .. } => matches!(reply, Reply::Released { .. } | Reply::Missing | Reply::Foreign),
        Action::Mark { .. } => matches!(reply, Reply::Mark { .. } | Reply::Missing | Reply::Foreign),
    };
    if is_valid {
        Ok(reply)
    } else {
        Err(unexpected(reply))
    }
}

fn validate_grant(reply: Reply, fencing: Option<Fencing>) -> Answer {
    match (reply, fencing) {
        (Reply::Held { .. }, _) | (Reply::Granted { counter: None }, None) => Ok(reply),
        (
            Reply::Granted {
                counter: Some(counter),
            },
            Some(fencing),
        ) => {
            if credible(counter, fencing.seed) {
                Ok(reply)
            } else {
                Err(Fault::Protocol {
                    detail: format!(
                        "fencing counter {counter}: years ahead of the clock; \
                         `quorlock break --counter NAME` deletes it"
                    )
                    .into(),
                })
            }
        }
        // For example, a grant without the counter that was requested. Accepting it would create a lease without a fencing token.
        _ => Err(unexpected(reply)),
    }
}

fn unexpected(reply: Reply) -> Fault {
    Fault::Protocol {
        detail: format!("{reply:?} is not a valid reply to this request").into(),
    }
}
