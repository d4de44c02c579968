//! An attach checks the handle's fencing token against the nodes' counters, and that this client is not deleting the keys (H6).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use quorlock::simulation::{Action, Fault};
use quorlock::{AttachError, DetachedLease, Redlock};
use tokio::time::sleep;

use crate::scripted::nodes::{FaultyLine, Server, ms, redlock, seeded};

async fn detached(servers: &[Arc<Server>]) -> DetachedLease {
    let client = redlock(servers, seeded());
    let lease = client.lock("job").acquire().await.unwrap();
    assert!(lease.fencing_token().is_some());
    lease.try_detach().unwrap().unwrap()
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
        let lines = servers.iter().map(|server| {
            let fault = fault.clone();
            FaultyLine::reading(server, move || Some(Err(fault.clone())))
        });
        let client = redlock(&Vec::from_iter(lines), seeded());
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

/// Returns a client whose deletions are lost while the flag is set.
fn losing_deletions(servers: &[Arc<Server>]) -> (Redlock, Arc<AtomicBool>) {
    let loses = Arc::new(AtomicBool::new(true));
    let line = |server| {
        let loses = loses.clone();
        FaultyLine::losing(server, move |action| {
            matches!(action, Action::Release { .. }) && loses.load(Relaxed)
        })
    };
    let lines: Vec<_> = servers.iter().map(line).collect();
    (redlock(&lines, seeded()), loses)
}

#[tokio::test(start_paused = true)]
async fn no_attach_while_this_client_deletes_the_keys() {
    for how in ["drop", "release", "release_detached"] {
        let servers = Server::several(3, ms(1));
        let detached = detached(&servers).await;
        let (client, loses) = losing_deletions(&servers);
        match how {
            "drop" => drop(client.attach(&detached).await.unwrap()),
            "release" => drop(client.attach(&detached).await.unwrap().release().await),
            _ => drop(client.release_detached(&detached).await.unwrap()),
        }
        sleep(ms(2_000)).await;
        let outcome = client.attach(&detached).await;
        assert!(matches!(outcome, Err(AttachError::Lost(_))), "{how}: {outcome:?}");
        loses.store(false, Relaxed);
        client.shutdown_within(Duration::MAX).await;
        assert!(servers.iter().all(|server| server.keys() == 0), "{how}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_during_the_extension_fails_the_attach() {
    let servers = Server::several(3, ms(5));
    let detached = detached(&servers).await;
    let client = redlock(&servers, seeded());
    let (attached, _) = tokio::join!(client.attach(&detached), async {
        sleep(ms(1)).await;
        client.release_detached(&detached).await
    });
    assert!(matches!(attached, Err(AttachError::Lost(_))), "{attached:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_lost_before_its_own_client_deletes_its_keys() {
    for is_attached_twice in [true, false] {
        let servers = Server::several(3, ms(1));
        let detached = detached(&servers).await;
        let client = redlock(&servers, seeded());
        let lease = client.attach(&detached).await.unwrap();
        if is_attached_twice {
            drop(client.attach(&detached).await.unwrap());
        } else {
            drop(client.release_detached(&detached).await.unwrap());
        }
        assert!(!lease.is_held());
        assert_eq!(lease.lost().await.reason.kind(), "gone");
    }
}
