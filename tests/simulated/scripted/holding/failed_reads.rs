//! What an operator's client makes of reads that fail for a while.

use std::sync::Arc;
use std::time::Duration;

use quorlock::mock::Mock;
use quorlock::node::{KeyValue, OwnerToken};
use quorlock::{AcquireError, Redlock};
use tokio::time::{Instant, sleep};

use crate::scripted::nodes::{FaultyLine, Server, ms, redlock, seeded};
use crate::scripted::waiting::crowd::{new_client, servers};

const TTL: Duration = ms(120_000);

/// Returns a client whose reads stall during its first half second.
async fn stalled(servers: &[Arc<Server>], owner: OwnerToken) -> Redlock {
    // Only an inspection makes a `KeyState`.
    let free = Mock::new().connect().await.unwrap().inspect("job").await.unwrap();
    let mut state = free.nodes[0].key.clone().unwrap();
    (state.value, state.remaining) = (KeyValue::Owner(owner), Some(TTL));
    let recovers = Instant::now() + ms(500);
    let read = move || (Instant::now() >= recovers).then(|| Ok(state.clone()));
    let lines = servers
        .iter()
        .map(|server| FaultyLine::reading(server, read.clone()));
    redlock(&Vec::from_iter(lines), seeded())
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
