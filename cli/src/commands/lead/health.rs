//! The HTTP probes of `quorlock lead --listen`.
//!
//! * `/healthz`, for a service manager: whether this process reaches a quorum of nodes, as the leader or as a standby.
//! * `/leader`, for a load balancer: whether this process leads.
//!
//! Probes get no reply until the first connection attempt has ended, including any wait for a master.

use std::time::Duration;

use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use quorlock::cli::RedlockExt;
use quorlock::node::Fault;
use quorlock::{LeaseHandle, Redlock};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::connect::nodes::quorum;
use crate::output::http::{self, Answer, Routes, TEXT, response};

/// The pause between two tests of the replicas.
const REPLICA_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Answers probes until the future is dropped. `lease` has the lease under which the command runs, if it does.
pub(super) async fn serve(
    listener: TcpListener,
    redlock: Redlock,
    lease: watch::Receiver<Option<LeaseHandle>>,
) {
    // The first test can take seconds. Until it has failed, a healthy start must pass its probes.
    let verdict = watch::Sender::new(false);
    let health = Health {
        redlock: redlock.clone(),
        lease,
        lacks_replicas: verdict.subscribe(),
    };
    let check_periodically = async {
        loop {
            verdict.send_replace(lacks_replicas(&redlock).await);
            sleep(REPLICA_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = http::serve(listener, health) => {}
        () = check_periodically => {}
    }
}

/// Returns whether missing replicas leave too few nodes for a quorum. Sends nothing without `--acknowledged-by`.
async fn lacks_replicas(redlock: &Redlock) -> bool {
    let checks = redlock.check_replicas().await;
    // The client itself notices when the other faults end, and sooner than the next test.
    let is_replica_missing = |check: &Result<(), Fault>| matches!(check, Err(Fault::NotReplicated { .. }));
    let passed = checks.iter().filter(|check| check.is_ok()).count();
    checks.iter().any(is_replica_missing) && passed < quorum(checks.len())
}

#[derive(Clone)]
struct Health {
    redlock: Redlock,
    lease: watch::Receiver<Option<LeaseHandle>>,
    lacks_replicas: watch::Receiver<bool>,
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
            "/healthz" if self.redlock.ready_in().is_none() => (
                StatusCode::SERVICE_UNAVAILABLE,
                "no quorum of nodes: `quorlock status` says why\n",
            ),
            "/healthz" if *self.lacks_replicas.borrow() => (
                StatusCode::SERVICE_UNAVAILABLE,
                "too few replicas acknowledge writes: `quorlock status` names their masters\n",
            ),
            "/healthz" => (StatusCode::OK, "a quorum of nodes is reachable\n"),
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
