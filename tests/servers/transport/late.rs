//! Acquires that reach their node late. Each test runs with the script and with plain commands, with and without TLS.

use std::time::Duration;

use common::{route, set_up};
use futures_util::future::{FutureExt, join_all};
use quorlock::node::Fault;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{NodeConfig, Redlock, ReleaseOutcome, TlsOptions};
use tokio::time::{sleep, timeout};

use super::requests::{asked_for, log_every_command};
use super::{PATIENCE, eventually, grants, is_up, keys, only_fault};
use crate::tls::{Encrypted, server};

#[derive(Clone, Copy)]
struct Path {
    is_plain: bool,
    has_tls: bool,
}

macro_rules! on_each_path {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            on_each_path!($test: script false false, script_tls false true, plain true false, plain_tls true true);
        }
    )*};
    ($test:ident: $($name:ident $is_plain:literal $has_tls:literal),*) => {$(
        #[tokio::test]
        async fn $name() {
            super::$test(super::Path { is_plain: $is_plain, has_tls: $has_tls }).await;
        }
    )*};
}

on_each_path!(
    stale_request_leaves_no_key_on_a_resumed_server,
    stall_longer_than_the_ttl_leaves_no_key,
    late_node_gets_no_plain_acquire,
    request_delayed_past_timeout_leaves_no_key,
    acquire_arriving_after_delete_is_deleted_again,
    resent_acquire_is_not_sent_after_its_deletion,
    hung_connection_is_replaced_without_late_effects,
);

impl Path {
    async fn start(self, has_proxy: bool) -> (Encrypted, Redlock) {
        // A server that syncs each write reads ahead before it replies, which would hide a missed deletion.
        let builder = Testbed::builder()
            .nodes(1)
            .proxies(has_proxy)
            .arg("appendfsync", "no");
        let servers = Encrypted::start_on(builder, &server("127.0.0.1"), false).await;
        route::skip_first_second(&servers.testbed.nodes()[0], "quorlock:").await;
        let redlock = self.connect(&servers).await;
        (servers, redlock)
    }

    async fn connect(self, servers: &Encrypted) -> Redlock {
        let node = &servers.testbed.nodes()[0];
        let mut url = if self.has_tls {
            node.tls_url().unwrap()
        } else {
            node.url()
        };
        if self.has_tls
            && let Some(proxy) = node.proxy()
        {
            let (login, address) = url.split_once('@').unwrap();
            proxy.lead_to(address.parse().unwrap());
            url = format!("{login}@{}", proxy.addr());
        }
        let tls = TlsOptions::new().ca_pem(servers.authority.pem());
        let config = NodeConfig::from_url(&url).unwrap().with_tls(&tls).unwrap();
        let mut builder = common::unguarded([""; 0]).node(config);
        if !self.is_plain {
            builder = route::scripted(builder);
        }
        builder.connect().await.unwrap()
    }

    /// The script rejects a late acquire (A9). A plain `SET` takes effect, and is deleted (A12).
    async fn assert_no_effect(self, node: &TestNode) {
        assert!(
            self.is_plain || grants(node).await == 0,
            "a late acquire took effect"
        );
        assert_eq!(keys(node).await, 0);
    }
}

/// The client's retries have ended by then, because a key that was set in time would have expired.
async fn stall_longer_than_the_ttl_leaves_no_key(path: Path) {
    let (servers, redlock) = path.start(false).await;
    let node = &servers.testbed.nodes()[0];
    node.stop().unwrap();
    let lock = redlock.lock("late").ttl(Duration::from_secs(3));
    lock.try_acquire().await.unwrap_err();
    sleep(Duration::from_secs(7)).await;
    node.resume().unwrap();
    eventually("the node is back", async || is_up(&redlock, 0)).await;
    eventually("the key is gone", async || keys(node).await == 0).await;
    assert_eq!(grants(node).await, u64::from(path.is_plain));
    assert_eq!(
        common::info(node, "expired_keys").await,
        "0",
        "the key was left to expire"
    );
}

async fn late_node_gets_no_plain_acquire(path: Path) {
    let (servers, redlock) = path.start(false).await;
    let node = &servers.testbed.nodes()[0];
    let lease = redlock.lock("first").acquire().await.unwrap();
    node.stop().unwrap();
    let mut release = Box::pin(lease.release());
    assert!((&mut release).now_or_never().is_none());
    sleep(Duration::from_millis(200)).await;
    let lock = redlock.lock("second").node_budget(Duration::from_millis(100));
    lock.try_acquire().await.unwrap_err();
    sleep(Duration::from_millis(200)).await;
    node.resume().unwrap();
    let _ = release.await;
    redlock.shutdown_within(Duration::MAX).await;
    assert_eq!((grants(node).await, keys(node).await), (1, 0));
}

/// The bytes wait in the stopped server's receive buffer (A9).
async fn stale_request_leaves_no_key_on_a_resumed_server(path: Path) {
    let (servers, redlock) = path.start(false).await;
    let node = &servers.testbed.nodes()[0];
    log_every_command(node).await;
    node.stop().unwrap();
    let request = redlock
        .lock("late")
        .ttl(Duration::from_secs(60))
        .node_budget(Duration::from_millis(100));
    let error = request.try_acquire().await.unwrap_err();
    assert!(matches!(only_fault(&error), Fault::Timeout { .. }), "{error}");
    sleep(Duration::from_secs(1)).await;
    node.resume().unwrap();
    assert!(
        redlock.shutdown_within(Duration::from_secs(30)).await,
        "the shutdown waited for the TTL"
    );
    assert!(
        asked_for(node).await > 0,
        "the request never arrived, so this test shows nothing"
    );
    path.assert_no_effect(node).await;
}

/// The network heals before anybody has noticed.
async fn request_delayed_past_timeout_leaves_no_key(path: Path) {
    let servers = set_up("the connection is not given up", async || {
        let (servers, redlock) = path.start(true).await;
        let proxy = servers.testbed.nodes()[0].proxy().unwrap();
        proxy.blackhole_to_server();
        let lock = redlock.lock("slow").ttl(Duration::from_secs(60));
        let lock = lock.node_budget(Duration::from_millis(100));
        let error = lock.try_acquire().await.unwrap_err();
        assert!(matches!(only_fault(&error), Fault::Timeout { .. }), "{error}");
        sleep(Duration::from_millis(200)).await;
        proxy.heal();
        redlock.shutdown_within(Duration::MAX).await;
        is_up(&redlock, 0).then_some(servers)
    })
    .await;
    let node = &servers.testbed.nodes()[0];
    path.assert_no_effect(node).await;
}

/// The acquire arrives after its deletion, over an earlier connection.
async fn acquire_arriving_after_delete_is_deleted_again(path: Path) {
    let (servers, redlock) = path.start(true).await;
    let node = &servers.testbed.nodes()[0];
    let proxy = node.proxy().unwrap();
    // Redis 6.2 counts all subcommands of CONFIG together, and so also the testbed's.
    let probes = common::probes(node).await;
    proxy.delay(Duration::from_millis(2_500));
    let lock = redlock.lock("overtaken").ttl(Duration::from_secs(60));
    let mut attempt = Box::pin(lock.node_budget(Duration::from_secs(5)).try_acquire());
    assert!((&mut attempt).now_or_never().is_none());
    // This request's short timeout makes the client give up the connection.
    let hasty = redlock.lock("hasty").node_budget(Duration::from_millis(50));
    hasty.try_acquire().await.unwrap_err();
    drop(attempt);
    proxy.delay(Duration::ZERO);
    // "Down" may be too short to be seen, so the next probe is counted.
    eventually("the client is connected again", async || {
        common::probes(node).await > probes
    })
    .await;
    assert_eq!(
        grants(node).await,
        0,
        "the acquire arrived first, so this test shows nothing"
    );
    redlock.shutdown_within(Duration::MAX).await;
    assert!(
        grants(node).await > 0,
        "the acquire never came, so this test shows nothing"
    );
    assert_eq!(keys(node).await, 0);
}

/// A server that has forgotten the script executes nothing. An acquire is sent again only while its caller waits: otherwise it
/// would follow its own deletion (A6).
async fn resent_acquire_is_not_sent_after_its_deletion(path: Path) {
    let (servers, redlock) = path.start(false).await;
    let node = &servers.testbed.nodes()[0];
    let attempt = |name| {
        let lock = redlock.lock(name).ttl(Duration::from_secs(600));
        // The clean-up lasts for as long as the request timeout.
        Box::pin(lock.node_budget(Duration::from_secs(4)).try_acquire())
    };
    node.command(&["SCRIPT", "FLUSH"]).await.unwrap();
    // Both are sent at once. This thread reads no reply before the next await.
    let (mut given_up, mut awaited) = (attempt("given-up"), attempt("awaited"));
    assert!((&mut given_up).now_or_never().is_none());
    assert!((&mut awaited).now_or_never().is_none());
    drop(given_up);
    assert_eq!(awaited.await.unwrap().release().await, ReleaseOutcome::Released);
    redlock.shutdown_within(Duration::MAX).await;
    // A plain `SET` needs no script, so its first copy is granted.
    assert_eq!(
        grants(node).await,
        1 + u64::from(path.is_plain),
        "the attempt that was given up was granted"
    );
    assert_eq!(keys(node).await, 0);
}

/// The hung connection is replaced, and requests that arrive over it later are refused (T4, A9).
async fn hung_connection_is_replaced_without_late_effects(path: Path) {
    let (servers, redlock) = path.start(false).await;
    let node = &servers.testbed.nodes()[0];
    node.stop().unwrap();
    let lock = || {
        redlock
            .lock("hung")
            .ttl(Duration::from_secs(60))
            .node_budget(Duration::from_millis(50))
    };
    // Steady traffic must not hide the hang.
    eventually("the hung connection is given up", async || {
        let error = lock().try_acquire().await.unwrap_err();
        matches!(only_fault(&error), Fault::Disconnected { .. })
    })
    .await;
    // An attempt must not wait for a connection. If each waited for one try to connect, they would exceed the test's timeout.
    let attempts = async {
        for _ in 0..100 {
            let attempt = lock().ttl(120 * PATIENCE).node_budget(10 * PATIENCE);
            let error = attempt.try_acquire().await.unwrap_err();
            assert!(
                matches!(only_fault(&error), Fault::Disconnected { .. }),
                "{error}"
            );
        }
    };
    timeout(PATIENCE, attempts).await.unwrap();
    node.resume().unwrap();
    eventually("the node is back", async || is_up(&redlock, 0)).await;
    redlock.shutdown_within(Duration::MAX).await;
    path.assert_no_effect(node).await;
    let lease = path
        .connect(&servers)
        .await
        .lock("hung")
        .try_acquire()
        .await
        .unwrap();
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

/// The leases end during the stall, when the client sends that node only one deletion now and then.
#[tokio::test]
async fn many_leases_leave_no_key_on_a_node_that_stalls_for_long() {
    let testbed = Testbed::start(3).await.unwrap();
    let (node, redlock) = (&testbed.nodes()[0], common::connect(&testbed).await);
    let lock_for = |number: usize, ttl| redlock.lock(number.to_string()).ttl(ttl).fencing(false).acquire();
    let lock = |number| lock_for(number, Duration::from_secs(3));
    // After a batch, the next requests are batched, too. This batch's keys must not expire on a busy machine.
    drop(join_all((100..200).map(|number| lock_for(number, 10 * PATIENCE))).await);
    eventually("the keys are gone", async || keys(node).await == 0).await;
    node.stop().unwrap();
    let mut leases = join_all((0..100).map(lock)).await;
    eventually("the node is down", async || !is_up(&redlock, 0)).await;
    leases.pop();
    sleep(Duration::from_millis(200)).await;
    drop(leases);
    sleep(Duration::from_secs(7)).await;
    node.resume().unwrap();
    eventually("the node is back", async || is_up(&redlock, 0)).await;
    eventually("the keys are gone", async || keys(node).await == 0).await;
    assert_eq!(
        common::info(node, "expired_keys").await,
        "0",
        "keys were left to expire"
    );
}
