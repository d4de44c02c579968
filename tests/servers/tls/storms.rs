//! A busy server gets one handshake from each client, and may finish it (T11).

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use common::forwarder::{Forwarder, unchanged};
use common::{PATIENCE, eventually, tell};
use quorlock::node::NodeState;
use quorlock::testbed::Testbed;
use quorlock::{NodeConfig, Redlock, TlsOptions};
use tokio::sync::watch;
use tokio::time::sleep;

use super::forwarded::tls_port;
use super::{Encrypted, HANDSHAKE_RECORD, server};
use crate::transport::is_up;

/// What a forwarder does with new connections, and what it has seen of them.
#[derive(Default)]
struct Door {
    /// The distance of the server behind the forwarder.
    round_trip: Duration,
    is_busy: watch::Sender<bool>,
    loses_next_handshake: AtomicBool,
    handshakes: AtomicUsize,
    plain_text_checks: AtomicUsize,
}

impl Door {
    async fn admit(self: Arc<Self>, first_byte: u8) {
        if first_byte == HANDSHAKE_RECORD {
            self.handshakes.fetch_add(1, SeqCst);
            if self.loses_next_handshake.swap(false, SeqCst) {
                return pending().await;
            }
        } else {
            self.plain_text_checks.fetch_add(1, SeqCst);
        }
        // The forwarder connects to the server first.
        sleep(self.round_trip * 3 / 2).await;
        self.is_busy
            .subscribe()
            .wait_for(|is_busy| !is_busy)
            .await
            .unwrap();
    }
}

async fn connect_through(door: &Arc<Door>, connect_timeout: Duration) -> (Encrypted, Redlock) {
    let servers = Encrypted::start_on(Testbed::builder().nodes(1), &server("127.0.0.1"), false).await;
    let port = tls_port(&servers.testbed.nodes()[0]);
    let door = door.clone();
    let filters = move || {
        let round_trip = door.round_trip;
        let replies = move |arrived: &mut Vec<u8>| Some(unchanged(arrived)?.after(sleep(round_trip / 2)));
        let mut door = Some(door.clone());
        let requests = move |arrived: &mut Vec<u8>| {
            let first_byte = arrived[0];
            let chunk = unchanged(arrived)?;
            Some(match door.take() {
                Some(door) => chunk.after(door.admit(first_byte)),
                None => chunk.after(sleep(round_trip / 2)),
            })
        };
        (requests, replies)
    };
    let forwarder = Forwarder::start(([127, 0, 0, 1], port).into(), filters).await;
    let url = servers.urls()[0].replace(&port.to_string(), &forwarder.addr().port().to_string());
    let tls = TlsOptions::new().ca_pem(servers.authority.pem());
    let node = NodeConfig::from_url(&url).unwrap().with_tls(&tls).unwrap();
    let builder = common::builder().node(node).connect_timeout(connect_timeout);
    (servers, builder.connect_lazy().unwrap())
}

#[tokio::test]
async fn busy_server_gets_one_handshake_across_connect_timeouts() {
    let door = Arc::<Door>::default();
    door.is_busy.send_replace(true);
    let (_servers, redlock) = connect_through(&door, Duration::from_secs(1)).await;
    eventually("the client has checked again and again", async || {
        door.plain_text_checks.load(SeqCst) >= 4
    })
    .await;
    assert!(matches!(redlock.nodes()[0].state, NodeState::Down(_)));
    assert_eq!(door.handshakes.load(SeqCst), 1);

    door.is_busy.send_replace(false);
    eventually("the node is up", async || is_up(&redlock, 0)).await;
}

#[tokio::test]
async fn slow_replies_share_one_replacement() {
    let door = Arc::<Door>::default();
    let (servers, redlock) = connect_through(&door, PATIENCE).await;
    redlock.ready().await.unwrap();
    door.is_busy.send_replace(true);
    let before = door.handshakes.load(SeqCst);
    for _ in 0..3 {
        tell(&servers.testbed.nodes()[0], &["CLIENT", "PAUSE", "800"]).await;
        // A watchdog would subscribe, which takes another connection.
        let request = redlock.lock("job").watchdog(false);
        let _ = request.acquire().await.unwrap().release().await;
    }
    assert!(door.handshakes.load(SeqCst) <= before + 1);
}

#[tokio::test]
async fn lost_handshake_is_repeated_before_the_connect_timeout() {
    assert_lost_handshake_is_repeated(Duration::ZERO).await;
}

#[tokio::test]
async fn lost_handshake_is_repeated_with_a_distant_server_behind_a_near_proxy() {
    assert_lost_handshake_is_repeated(Duration::from_millis(150)).await;
}

async fn assert_lost_handshake_is_repeated(round_trip: Duration) {
    let door = Arc::new(Door {
        round_trip,
        ..Door::default()
    });
    let (servers, redlock) = connect_through(&door, 10 * PATIENCE).await;
    redlock.ready().await.unwrap();
    door.loses_next_handshake.store(true, SeqCst);
    tell(&servers.testbed.nodes()[0], &["CLIENT", "KILL", "TYPE", "normal"]).await;
    eventually("the node is up again", async || {
        !door.loses_next_handshake.load(SeqCst) && is_up(&redlock, 0)
    })
    .await;
}
