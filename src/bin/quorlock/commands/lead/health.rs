//! The HTTP probes of `quorlock lead --listen`.
//!
//! * `/healthz`, for a service manager: whether this process reaches a quorum of nodes, as the leader or as a standby.
//! * `/leader`, for a load balancer: whether this process leads.
//!
//! Probes get no reply until the first connection attempt has ended, including any wait for a master.

use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use quorlock::{LeaseHandle, Redlock};
use tokio::sync::watch;

use crate::output::http::{Answer, Routes, TEXT, response};

#[derive(Clone)]
pub(super) struct Health {
    pub(super) redlock: Redlock,
    /// The lease under which the command runs, if it does.
    pub(super) lease: watch::Receiver<Option<LeaseHandle>>,
}

impl Health {
    fn is_leading(&self) -> bool {
        // The command may need a while to stop after a loss, when another process leads already.
        self.lease.borrow().as_ref().is_some_and(LeaseHandle::is_held)
    }
}

impl Routes for Health {
    async fn get(&self, request: Request<Incoming>) -> Answer {
        // The status comes from the client's heartbeats and renewals. No request is sent here, so an unresponsive node cannot make a
        // probe time out.
        let (status, text) = match request.uri().path() {
            "/healthz" if self.redlock.ready_in().is_some() => {
                (StatusCode::OK, "a quorum of nodes is reachable\n")
            }
            "/healthz" => (
                StatusCode::SERVICE_UNAVAILABLE,
                "no quorum of nodes: `quorlock status` says why\n",
            ),
            "/leader" if self.is_leading() => (StatusCode::OK, "this process leads\n"),
            "/leader" => (StatusCode::SERVICE_UNAVAILABLE, "this process does not lead\n"),
            _ => (
                StatusCode::NOT_FOUND,
                "not found: the paths are /healthz and /leader\n",
            ),
        };
        response(status, TEXT, text.to_owned())
    }
}
