//! An attach checks the handle's fencing token against the nodes' counters (H6).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, ready};
use quorlock::simulation::{Fault, Node, Request};
use quorlock::{AttachError, DetachedLease, KeyState};

use crate::scripted::nodes::{Answer, Reachable, Server, ms, redlock, seeded};

/// A node that serves locks, and fails each read.
#[derive(Debug)]
struct Unreadable(Arc<dyn Node>, Fault);

impl Node for Unreadable {
    fn name(&self) -> &Arc<str> {
        self.0.name()
    }

    fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'static, Answer> {
        self.0.call(request, timeout)
    }

    fn clock(&self) -> Option<u64> {
        self.0.clock()
    }

    fn inspect(&self, _: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>> {
        ready(Err(self.1.clone())).boxed()
    }
}

async fn detached(servers: &[Arc<Server>]) -> DetachedLease {
    let client = redlock(servers, seeded());
    let lease = client.lock("job").acquire().await.unwrap();
    assert!(lease.fencing_token().is_some());
    lease.detach().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_failed_read_confirms_no_token() {
    let reason = "lost".into();
    for fault in [
        Fault::ConnectionLost { reason },
        Fault::Timeout { after: ms(1) },
        Fault::Busy,
    ] {
        let servers = Server::several(3, ms(1));
        let detached = detached(&servers).await;
        let nodes = servers
            .iter()
            .map(|server| Arc::new(Unreadable(server.clone().reach(), fault.clone())) as Arc<dyn Node>);
        let client = seeded().custom_nodes(nodes.collect()).unwrap();
        let error = client.attach(&detached).await.unwrap_err();
        assert!(matches!(error, AttachError::NoQuorum { .. }), "{error}");
        assert!(error.to_string().contains(&fault.to_string()), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn custom_nodes_need_not_implement_inspect() {
    let servers = Server::several(3, ms(1));
    let detached = detached(&servers).await;
    let lease = redlock(&servers, seeded()).attach(&detached).await.unwrap();
    assert_eq!(lease.fencing_token(), detached.fencing_token());
}
