//! After a process was stopped, votes count only after its next heartbeat (M3).

use std::io::{Read, Write};
use std::thread;
use std::time::Duration;

use quorlock::{Redlock, ReleaseOutcome};

use super::testbed;

const TTL: Duration = Duration::from_secs(9);
/// Longer than the heartbeat period, a sixth of the guard window.
const STOPPED: Duration = Duration::from_millis(1_700);

async fn connect(urls: Vec<String>, restart_guard: bool) -> Redlock {
    let builder = Redlock::builder()
        .urls(urls)
        .connect_timeout(common::PATIENCE)
        .restart_guard(restart_guard);
    let builder = builder.ttl(TTL).guard_window(TTL).watchdog(false);
    builder.connect().await.unwrap()
}

/// Stops the client, which runs on this thread.
fn stop() {
    thread::sleep(STOPPED);
}

#[tokio::test]
async fn resumed_process_acquires_on_first_attempt() {
    let testbed = testbed(5, false).await;
    let redlock = connect(testbed.urls(), false).await;
    let attempt = async || {
        stop();
        let lease = redlock.lock("r").try_acquire().await.unwrap();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    };
    attempt().await;
    attempt().await;
    // A node that hangs makes no difference.
    testbed.nodes()[0].stop().unwrap();
    attempt().await;
    testbed.nodes()[0].resume().unwrap();
    testbed.shutdown().await;
}

#[tokio::test]
async fn resumed_process_extends_on_first_attempt() {
    let testbed = testbed(5, false).await;
    // With the guard off, renewals count in any case.
    let redlock = connect(testbed.urls(), true).await;
    let lease = redlock.lock("r").forever().acquire().await.unwrap();
    for _ in 0..2 {
        stop();
        lease.extend().await.unwrap();
    }
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    testbed.shutdown().await;
}

#[tokio::test]
async fn resumed_process_reconnects_on_first_attempt() {
    let testbed = testbed(3, false).await;
    // The request timeout bounds the wait for new connections.
    let builder = Redlock::builder().urls(testbed.urls()).guard_window(TTL);
    let redlock = builder.node_budget(TTL / 2).connect().await.unwrap();
    for _ in 0..3 {
        for node in testbed.nodes() {
            let mut direct = std::net::TcpStream::connect(node.direct_addr()).unwrap();
            direct.write_all(b"CLIENT KILL TYPE normal\r\n").unwrap();
            direct.read_exact(&mut [0]).unwrap();
        }
        stop();
        let lease = redlock.lock("r").try_acquire().await.unwrap();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
}
