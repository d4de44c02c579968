//! The credentials of the second client, whose provider may depend on the blocked runtime (L10).

use std::future::ready;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use common::{PATIENCE, eventually, tell};
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{Credentials, CredentialsProvider, Lease, NodeConfig, ReleaseOutcome};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The second client gets about half of it.
const TTL: Duration = Duration::from_secs(10);

async fn set_password(nodes: &[TestNode], password: &str) {
    let rule = format!("ACL SETUSER app on resetpass >{password} ~* &* +@all");
    for node in nodes {
        tell(node, &Vec::from_iter(rule.split(' '))).await;
    }
}

/// A runtime with one worker, which the test can block, and a password behind a mutex.
struct Service {
    testbed: Testbed,
    runtime: Option<Runtime>,
    vault: Arc<Mutex<&'static str>>,
    calls: Arc<AtomicU32>,
}

impl Service {
    async fn start() -> Service {
        let testbed = Testbed::start(3).await.unwrap();
        set_password(testbed.nodes(), "right").await;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        Service {
            testbed,
            runtime: Some(runtime.unwrap()),
            vault: Arc::new(Mutex::new("right")),
            calls: Arc::default(),
        }
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().unwrap()
    }

    /// Returns a provider that locks the vault's mutex on the thread that calls it.
    fn provider(&self) -> CredentialsProvider {
        let (vault, calls) = (self.vault.clone(), self.calls.clone());
        CredentialsProvider::from_fn(move || {
            calls.fetch_add(1, SeqCst);
            ready(Ok::<_, String>(Credentials::password(*vault.lock().unwrap())))
        })
    }

    async fn lease(&self, provider: CredentialsProvider) -> Lease {
        let mut builder = common::builder().restart_guard(false);
        for node in self.testbed.nodes() {
            let node = NodeConfig::from_url(&format!("redis://app@{}", node.addr())).unwrap();
            builder = builder.node(node.with_credentials(provider.clone()));
        }
        let builder = builder.ttl(TTL).node_budget(TTL / 2).connect_timeout(PATIENCE);
        let redlock = self.runtime().spawn(builder.connect()).await.unwrap().unwrap();
        let lease = redlock.lock("job").within(PATIENCE).await.unwrap();
        for node in self.testbed.nodes() {
            eventually("each node has the key", async || {
                tell(node, &["EXISTS", "quorlock:job"]).await.as_int() == Some(1)
            })
            .await;
        }
        lease
    }

    /// Blocks the worker until the result is dropped.
    async fn block(&self, holds_vault: bool) -> mpsc::Sender<()> {
        let ((unblock, blocked), (begin, begun)) = (mpsc::channel(), oneshot::channel());
        let vault = self.vault.clone();
        self.runtime().spawn(async move {
            let _held = holds_vault.then(|| vault.lock().unwrap());
            begin.send(()).unwrap();
            blocked.recv()
        });
        begun.await.unwrap();
        unblock
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
    }
}

async fn renewed(lease: &Lease) {
    let end = Instant::now() + TTL;
    eventually("the lease is renewed", async || {
        assert!(lease.is_held());
        Instant::now() + lease.remaining() > end
    })
    .await;
}

#[tokio::test]
async fn the_second_client_begins_without_a_provider_that_needs_the_blocked_runtime() {
    let service = Service::start().await;
    let (runtime, calls) = (service.runtime().handle().clone(), service.calls.clone());
    let provider = CredentialsProvider::from_fn(move || {
        calls.fetch_add(1, SeqCst);
        runtime.spawn(async { Credentials::password("right").valid_for(60 * PATIENCE) })
    });
    let lease = service.lease(provider).await;
    let _blocked = service.block(false).await;
    let calls = service.calls.load(SeqCst);
    renewed(&lease).await;
    assert_eq!(service.calls.load(SeqCst), calls);
}

#[tokio::test]
async fn a_provider_that_blocks_on_a_mutex_does_not_stop_the_second_client() {
    let service = Service::start().await;
    let lease = service.lease(service.provider()).await;
    let _blocked = service.block(true).await;
    let calls = service.calls.load(SeqCst);
    // This node's rejection makes the second client call the provider.
    set_password(&service.testbed.nodes()[..1], "other").await;
    eventually("the provider is called", async || {
        service.calls.load(SeqCst) > calls
    })
    .await;
    renewed(&lease).await;
}

#[tokio::test]
async fn the_second_client_gets_a_password_that_has_changed_meanwhile() {
    let service = Service::start().await;
    let lease = service.lease(service.provider()).await;
    *service.vault.lock().unwrap() = "new";
    set_password(service.testbed.nodes(), "new").await;
    let _blocked = service.block(false).await;
    renewed(&lease).await;
}

/// The old password stays valid, so no rejection makes the client call the provider.
#[tokio::test]
async fn a_client_on_another_runtime_follows_a_rotation_of_a_shared_provider_at_once() {
    let service = Service::start().await;
    let provider = service.provider();
    let lease = service.lease(provider.clone()).await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    let server = &service.testbed.nodes()[0];
    tell(
        server,
        &["ACL", "SETUSER", "next", "on", ">new", "~*", "&*", "+@all"],
    )
    .await;
    *service.vault.lock().unwrap() = "new";
    // Only the new password suits this user, and a try of the old one would be logged.
    let url = format!("redis://next@{}", server.addr());
    let node = NodeConfig::from_url(&url).unwrap().with_credentials(provider);
    let builder = common::builder().node(node).key_prefix("other:");
    builder.connect_timeout(PATIENCE).connect().await.unwrap();
    let rejections = tell(server, &["ACL", "LOG"]).await;
    assert!(rejections.as_array().unwrap().is_empty(), "{rejections:?}");
}
