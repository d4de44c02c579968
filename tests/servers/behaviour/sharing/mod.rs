//! Names that several hold together.

mod permits;
mod readers;

use std::time::{Duration, Instant};

use quorlock::{Lease, LockRequest};

use crate::behaviour::world::World;

/// Acquires, and waits until every live node has the entry.
async fn joined(world: &World, request: LockRequest) -> Lease {
    let lease = request
        .node_budget(world.generous_timeout())
        .ttl(world.ttl())
        .forever()
        .acquire()
        .await
        .unwrap();
    let won = Instant::now();
    common::eventually("the entry is on every node that answers", async || {
        // A node has refused if it still had an earlier entry. An extension repairs that.
        if won.elapsed() > Duration::from_secs(3) {
            let _ = lease.extend().await;
        }
        entries(world, &lease).await == world.live().len()
    })
    .await;
    lease
}

/// Returns how many nodes have the lease's entry.
async fn entries(world: &World, lease: &quorlock::LeaseHandle) -> usize {
    let values = world.values(lease.resource()).await.into_iter().flatten();
    values
        .filter(|value| value.contains(&lease.owner().value()))
        .count()
}

/// Releases, and waits until no live node has the entry.
async fn left(world: &World, lease: Lease) {
    let handle = lease.handle();
    drop(lease);
    common::eventually("the entry is on no node", async || {
        entries(world, &handle).await == 0
    })
    .await;
}
