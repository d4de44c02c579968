//! The `/healthz` endpoint of `quorlock lead --listen`, for health checks by a service manager.
//!
//! The process is healthy while it can reach a quorum of nodes, whether it is the leader or a standby.

use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use quorlock::Redlock;

use crate::output::http::{Answer, Routes, TEXT, response};

#[derive(Clone)]
pub(super) struct Health(pub(super) Redlock);

impl Routes for Health {
    async fn get(&self, request: Request<Incoming>) -> Answer {
        // The status comes from the client's heartbeats. No request is sent here, so an unresponsive node cannot make the health
        // check time out.
        let (status, text) = if request.uri().path() != "/healthz" {
            (StatusCode::NOT_FOUND, "not found: the only path is /healthz\n")
        } else if self.0.ready_in().is_some() {
            (StatusCode::OK, "a quorum of nodes is reachable\n")
        } else {
            (
                StatusCode::SERVICE_UNAVAILABLE,
                "no quorum of nodes: `quorlock status` says why\n",
            )
        };
        response(status, TEXT, text.to_owned())
    }
}
