//! Connections that die silently while nodes accept new ones (T4). `QUORLOCK_TTLS` sets the TTLs, in seconds.

use std::env;
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use quorlock::{Lease, Redlock, ReleaseOutcome};
use tokio::net::TcpListener;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};

use crate::transport::{eventually, grants, keys, only_fault, testbed};
use common::{PATIENCE, all_up, connect, unguarded};

/// How long before a renewal the connections die.
const SHORTLY: Duration = Duration::from_millis(20);
const HOUR: Duration = Duration::from_secs(3_600);

async fn new_clients(testbed: &Testbed) -> Vec<(Duration, Redlock)> {
    // With shorter TTLs, a busy machine may need longer to connect than the lease has left.
    let ttls = env::var("QUORLOCK_TTLS").unwrap_or("6 10 15 20 30".into());
    let connected = ttls.split(' ').map(async |ttl| {
        let ttl = Duration::from_secs(ttl.parse().unwrap());
        let builder = Redlock::builder().urls(testbed.urls()).restart_guard(false);
        let redlock = builder.ttl(ttl).connect_grace(PATIENCE).connect().await.unwrap();
        // The default connect timeout ends the grace.
        all_up(&redlock).await;
        (ttl, redlock)
    });
    join_all(connected).await
}

fn strand(testbed: &Testbed) {
    let proxies = testbed.nodes().iter().filter_map(|node| node.proxy());
    proxies.for_each(|proxy| proxy.strand());
}

async fn acquire(clients: &[(Duration, Redlock)]) -> Vec<Lease> {
    let acquired = clients
        .iter()
        .map(async |(ttl, redlock)| redlock.lock(format!("{ttl:?}")).acquire().await.unwrap());
    join_all(acquired).await
}

async fn release(testbed: &Testbed, leases: Vec<Lease>) {
    for outcome in join_all(leases.into_iter().map(Lease::release)).await {
        // Connecting may outlast the release's request timeout. The deletion goes on then.
        let goes_on = matches!(outcome, ReleaseOutcome::Released | ReleaseOutcome::Uncertain(_));
        assert!(goes_on, "{outcome}");
    }
    for node in testbed.nodes() {
        eventually("no lock is left", async || keys(node).await == 0).await;
    }
}

#[tokio::test]
async fn leases_survive_connection_loss_around_renewal() {
    let testbed = testbed(3, true).await;
    let clients = new_clients(&testbed).await;
    let leases = acquire(&clients).await;
    let start = Instant::now();
    let deadlines: Vec<_> = leases.iter().map(|lease| lease.deadline()).collect();
    strand(&testbed);
    for (ttl, _) in &clients {
        sleep_until(start + *ttl / 3 - SHORTLY).await;
        strand(&testbed);
    }
    for (lease, deadline) in leases.iter().zip(deadlines) {
        let what = format!("{} is renewed", lease.resource());
        eventually(&what, async || lease.deadline() > deadline).await;
        assert!(lease.is_held(), "{lease:?}");
    }
    strand(&testbed);
    release(&testbed, leases).await;
}

#[tokio::test]
async fn acquire_survives_dead_idle_connections() {
    let testbed = testbed(3, true).await;
    let clients = new_clients(&testbed).await;
    strand(&testbed);
    let leases = acquire(&clients).await;
    strand(&testbed);
    release(&testbed, leases).await;
}

/// The nodes set the key, but their answers are lost.
#[tokio::test]
async fn acquire_survives_connection_loss_in_flight() {
    let testbed = testbed(3, true).await;
    let clients = new_clients(&testbed).await;
    let proxies = || testbed.nodes().iter().filter_map(|node| node.proxy());
    proxies().for_each(|proxy| proxy.blackhole_from_server());
    let acquired = acquire(&clients);
    let stranded = async {
        for node in testbed.nodes() {
            // An attempt that times out deletes its key, but its counter stays.
            let all = clients.len() as u64;
            eventually("the keys were set", async || grants(node).await == all).await;
        }
        strand(&testbed);
        proxies().for_each(|proxy| proxy.heal());
    };
    let (leases, ()) = tokio::join!(acquired, stranded);
    release(&testbed, leases).await;
}

/// The request timeout is so long that the client gives up the connection first.
#[tokio::test]
async fn silent_node_is_not_blamed_for_closing_the_connection() {
    let testbed = testbed(1, true).await;
    let redlock = connect(&testbed).await;
    testbed.nodes()[0].proxy().unwrap().blackhole();
    let error = redlock.lock("x").ttl(HOUR).try_acquire().await.unwrap_err();
    assert_eq!(
        only_fault(&error).to_string(),
        "no answer for too long, so the connection was given up by this client"
    );
}

/// A connection is accepted, and dies before the server's first answers arrive. A node that has answered at once before is not
/// waited for until the connect timeout is over.
#[tokio::test]
async fn stalled_handshake_times_out_quickly() {
    let testbed = testbed(1, true).await;
    let [node] = testbed.nodes() else { unreachable!() };
    let proxy = node.proxy().unwrap();
    let builder = Redlock::builder().urls(testbed.urls()).restart_guard(false);
    let redlock = builder.connect_timeout(HOUR).connect().await.unwrap();
    proxy.blackhole();
    proxy.drop_connections();
    eventually("the node is connected to again", async || {
        proxy.connections() == 1
    })
    .await;
    proxy.strand();
    proxy.heal();
    let lease = redlock.lock("x").forever().acquire();
    let lease = timeout(PATIENCE, lease).await;
    drop(lease.expect("a lease over another connection").unwrap());
}

/// As above, for the connection over which releases are announced.
#[tokio::test]
async fn stalled_pubsub_handshake_times_out_quickly() {
    let testbed = testbed(1, true).await;
    let [node] = testbed.nodes() else { unreachable!() };
    let proxy = node.proxy().unwrap();
    let holder = Redlock::builder().urls([node.direct_url()]).guard_window(HOUR);
    let holder = holder.restart_guard(false).connect().await.unwrap();
    // A watchdog would listen, too.
    let held = holder.lock("x").ttl(HOUR).watchdog(false);
    let _held = held.acquire().await.unwrap();
    let builder = Redlock::builder().urls(testbed.urls()).restart_guard(false);
    let redlock = builder.connect_timeout(HOUR).connect().await.unwrap();
    let _waiter = tokio::spawn(redlock.lock("x").forever().acquire());
    let listens = async || {
        let list = node.command(&["CLIENT", "LIST", "TYPE", "pubsub"]).await.unwrap();
        !list.as_str().unwrap().is_empty()
    };
    eventually("it listens", listens).await;
    // Accepts connections, and is silent.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    proxy.lead_to(silent.local_addr().unwrap());
    node.command(&["CLIENT", "KILL", "TYPE", "pubsub"]).await.unwrap();
    let _silent = timeout(PATIENCE, silent.accept()).await.unwrap().unwrap();
    proxy.lead_to(node.direct_addr());
    eventually("it listens again", listens).await;
}

/// The kernel probes idle connections, so that a firewall does not forget them.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn both_kinds_of_connections_are_kept_alive() {
    const KEEP_ALIVE_TIMER: &str = "02:";
    let testbed = testbed(1, false).await;
    let [node] = testbed.nodes() else { unreachable!() };
    let (holder, waiter) = (connect(&testbed).await, connect(&testbed).await);
    let held = holder.lock("x").ttl(HOUR).watchdog(false);
    let _held = held.acquire().await.unwrap();
    let _waiting = tokio::spawn(waiter.lock("x").forever().acquire());
    eventually("the waiter has subscribed", async || {
        let list = node.command(&["CLIENT", "LIST", "TYPE", "pubsub"]).await.unwrap();
        !list.as_str().unwrap().is_empty()
    })
    .await;
    let server = format!(":{:04X}", node.addr().port());
    eventually(
        "two connections for locks and one for announcements",
        async || {
            // The file lists every socket of the machine. A slow read on this thread would make the clients' requests time out.
            let sockets = spawn_blocking(|| std::fs::read_to_string("/proc/net/tcp"));
            let sockets = sockets.await.unwrap().unwrap();
            let fields = sockets
                .lines()
                .map(|line| Vec::from_iter(line.split_whitespace()));
            let kept = fields
                .filter(|fields| fields[2].ends_with(&server) && fields[5].starts_with(KEEP_ALIVE_TIMER));
            kept.count() >= 3
        },
    )
    .await;
}

/// The holder's connections live on.
#[tokio::test]
async fn waiters_resubscribe_after_connection_loss() {
    let testbed = testbed(3, true).await;
    let direct = testbed.nodes().iter().map(|node| node.direct_url());
    let holder = unguarded(direct).connect().await.unwrap();
    let clients = new_clients(&testbed).await;
    let mut waiting = Vec::new();
    for (ttl, redlock) in &clients {
        let resource = format!("{ttl:?}");
        // No watchdog: its subscription would be counted below.
        let held = holder
            .lock(&*resource)
            .ttl(HOUR)
            .watchdog(false)
            .acquire()
            .await
            .unwrap();
        waiting.push((
            ttl,
            held,
            tokio::spawn(redlock.lock(resource).forever().acquire()),
        ));
    }
    let listening = async |connections: usize| {
        for node in testbed.nodes() {
            eventually("the waiters have subscribed", async || {
                let list = node.command(&["CLIENT", "LIST", "TYPE", "pubsub"]).await.unwrap();
                list.as_str().unwrap().lines().count() >= connections
            })
            .await;
        }
    };
    listening(clients.len()).await;
    strand(&testbed);
    // The servers still count the dead connections.
    listening(2 * clients.len()).await;
    let mut leases = Vec::new();
    for (ttl, held, waiter) in waiting {
        let released = Instant::now();
        drop(held);
        leases.push(timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap());
        println!(
            "TTL {ttl:?}: next holder {:.1?} after the release began",
            released.elapsed()
        );
    }
    release(&testbed, leases).await;
}
