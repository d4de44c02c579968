//! What an operator's client makes of reads that fail for a while.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorlock::mock::Mock;
use quorlock::node::{ClientId, ClientInfo, KeyState, KeyValue, OwnerToken};
use quorlock::simulation::{Fault, Listener, Listening, Node, Request};
use quorlock::{AcquireError, Redlock};
use tokio::time::{Instant, sleep};

use crate::scripted::nodes::{Answer, Reachable, Server, ms, redlock, seeded};
use crate::scripted::waiting::crowd::{new_client, servers};

const TTL: Duration = ms(120_000);

/// A connection whose reads stall if they are sent before `recovers`. Later reads show `state`.
#[derive(Debug)]
struct Stalling {
    line: Arc<dyn Node>,
    recovers: Instant,
    state: KeyState,
}

impl Stalling {
    fn read<T: Send + 'static>(&self, value: T) -> BoxFuture<'static, Result<T, Fault>> {
        if Instant::now() < self.recovers {
            return pending().boxed();
        }
        ready(Ok(value)).boxed()
    }
}

impl Node for Stalling {
    fn name(&self) -> &Arc<str> {
        self.line.name()
    }

    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        self.line.listen(key, listener)
    }

    fn clock(&self) -> Option<u64> {
        self.line.clock()
    }

    fn call(&self, request: Request, request_timeout: Duration) -> BoxFuture<'static, Answer> {
        self.line.call(request, request_timeout)
    }

    fn inspect(&self, _: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>> {
        self.read(vec![self.state.clone()])
    }

    fn client_info(&self, _: ClientId) -> BoxFuture<'static, Result<Option<ClientInfo>, Fault>> {
        self.read(Some(ClientInfo::default()))
    }
}

/// Returns a client whose reads stall during its first half second.
async fn stalled(servers: &[Arc<Server>], owner: OwnerToken) -> Redlock {
    // Only an inspection makes a `KeyState`.
    let free = Mock::new().connect().await.unwrap().inspect("job").await.unwrap();
    let mut state = free.nodes[0].key.clone().unwrap();
    (state.value, state.remaining) = (KeyValue::Owner(owner), Some(TTL));
    let nodes = servers.iter().map(|server| Stalling {
        line: server.clone().reach(),
        recovers: Instant::now() + ms(500),
        state: state.clone(),
    });
    redlock(&Vec::from_iter(nodes.map(Arc::new)), seeded())
}

#[tokio::test(start_paused = true)]
async fn holder_gets_its_ttl_to_stop_although_the_first_read_stalls() {
    let servers = servers(3);
    let lease = new_client(&servers).lock("job").ttl(TTL).acquire().await.unwrap();
    let owner = lease.owner();
    tokio::spawn(async move {
        lease.asked_to_stop().await;
        sleep(TTL / 2).await;
        lease.release().await
    });
    let operator = stalled(&servers, owner).await;
    assert!(operator.ask_to_stop("job", owner, ms(3_000)).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn stalled_lookup_does_not_make_the_holder_anonymous() {
    let servers = servers(3);
    let lease = new_client(&servers).lock("job").acquire().await.unwrap();
    let operator = stalled(&servers, lease.owner()).await;
    let Err(AcquireError::Held {
        holder: Some(holder), ..
    }) = operator.lock("job").try_acquire().await
    else {
        panic!("no holder")
    };
    assert_eq!(operator.identify(holder.clone()).await.info, None);
    assert!(operator.identify(holder).await.info.is_some());
}
