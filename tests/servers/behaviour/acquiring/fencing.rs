//! Fencing tokens, and the counters that they leave on the nodes (F).

use std::time::{Duration, Instant};

use quorlock::{AcquireError, Lease, LockRequest, ReleaseOutcome};

use super::calls::{live, take_calls, undisturbed};
use crate::behaviour::in_memory::ask;
use crate::behaviour::suite::{behaviours, on_own_nodes};
use crate::behaviour::world::{World, short};
use common::eventually;

behaviours![
    tokens_rise_across_holders,
    tokens_rise_over_expired_and_dropped_leases,
    token_is_constant_during_lease,
    unfenced_lock_has_no_token_or_counter,
    a_release_with_a_wrong_token_changes_no_counter,
    counters_agree_and_leave_no_key,
    counters_are_kept_as_long_as_asked_for,
    lost_counters_start_ahead_of_every_token,
    non_numeric_counter_is_fault_and_leaves_no_lock,
];

on_own_nodes![
    multi_lock_is_one_call_per_node,
    acquire_is_one_call_per_node_from_first_use,
];

async fn fenced(world: &World, resource: &str) -> LockRequest {
    world.redlock().await.lock(resource).fencing(true)
}

fn value(lease: &Lease) -> u64 {
    lease.fencing_token().unwrap().get()
}

/// Waits until every incarnation is two seconds old. Nodes with younger incarnations may start counters that do not agree (F5).
async fn settled(world: &World) {
    drop(world.redlock().await);
    for url in world.live() {
        eventually("the incarnation is two seconds old", || async {
            let record = world.key(url, "#node");
            let born: i64 = ask(url, &[b"GETRANGE", record.as_bytes(), b"35", b"50"])
                .await
                .unwrap();
            let (seconds, micros): (i64, i64) = ask(url, &[b"TIME"]).await.unwrap();
            seconds * 1_000_000 + micros - born > 2_000_000
        })
        .await;
    }
}

async fn agreed(world: &World, resource: &str, token: u64) {
    eventually("the counters agree", || async {
        world
            .counters(resource)
            .await
            .iter()
            .all(|counter| *counter == Some(token))
    })
    .await;
}

async fn tokens_rise_across_holders(world: &World) {
    let resource = world.resource("job");
    let requests = [fenced(world, &resource).await, fenced(world, &resource).await];
    let mut latest = 0;
    for round in 0..20 {
        let lease = requests[round % 2].clone().acquire().await.unwrap();
        let token = value(&lease);
        assert!(latest < token && token < 1 << 53, "{latest}, then {token}");
        latest = token;
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
}

async fn tokens_rise_over_expired_and_dropped_leases(world: &World) {
    let resource = world.resource("job");
    let request = fenced(world, &resource).await.watchdog(false);
    let mut latest = 0;
    for _ in 0..3 {
        let lease = short(request.clone()).acquire().await.unwrap();
        assert!(latest < value(&lease));
        latest = value(&lease);
        lease.lost().await;
        let lease = request.clone().ttl(world.ttl()).acquire().await.unwrap();
        assert!(latest < value(&lease));
        latest = value(&lease);
        drop(lease);
    }
}

async fn token_is_constant_during_lease(world: &World) {
    let resource = world.resource_with_own_counter("job").await;
    let lease = fenced(world, &resource).await.acquire().await.unwrap();
    world.spread(&resource).await;
    let (token, counters) = (value(&lease), world.counters(&resource).await);
    lease.extend().await.unwrap();
    assert_eq!(value(&lease), token);
    assert_eq!(world.counters(&resource).await, counters);
    let handle = lease.handle();
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert_eq!(handle.fencing_token().unwrap().get(), token);
}

async fn unfenced_lock_has_no_token_or_counter(world: &World) {
    let resource = world.resource_with_own_counter("job").await;
    let lease = world.redlock().await.lock(resource.as_str()).fencing(false);
    let lease = lease.acquire().await.unwrap();
    assert_eq!(lease.fencing_token(), None);
    world.spread(&resource).await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert!(world.counters(&resource).await.iter().all(Option::is_none));
}

async fn a_release_with_a_wrong_token_changes_no_counter(world: &World) {
    let resource = world.resource_with_own_counter("job").await;
    let lease = fenced(world, &resource).await.acquire().await.unwrap();
    world.spread(&resource).await;
    let (token, counters) = (value(&lease), world.counters(&resource).await);
    let handle = lease.try_detach().unwrap().unwrap().to_string();
    let mistyped = handle.replace(&token.to_string(), &(token + 10u64.pow(15)).to_string());
    assert_ne!(mistyped, handle);
    let (redlock, mistyped) = (world.redlock().await, mistyped.parse().unwrap());
    // With the key, and without it.
    for outcome in [ReleaseOutcome::Released, ReleaseOutcome::AlreadyGone] {
        assert_eq!(redlock.release_detached(&mistyped).await.unwrap(), outcome);
        world.gone(&resource).await;
        assert_eq!(world.counters(&resource).await, counters);
    }
}

/// All nodes follow one proposed time, and count in the table (F1, F7).
async fn counters_agree_and_leave_no_key(world: &World) {
    settled(world).await;
    let resource = world.resource_with_own_counter("job").await;
    let lease = fenced(world, &resource).await.acquire().await.unwrap();
    agreed(world, &resource, value(&lease)).await;
    for left in world.pttls(&format!("{resource}#fence")).await {
        assert_eq!(left, -2, "the name has a counter key");
    }
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    let lease = fenced(world, &resource).await.acquire().await.unwrap();
    agreed(world, &resource, value(&lease)).await;
}

async fn counters_are_kept_as_long_as_asked_for(world: &World) {
    // A counter that is raised to agree with the others lives longer.
    settled(world).await;
    for (ttl, retention, kept) in [
        (30, Some(Duration::from_secs(300)), Some(300)),
        (30, Some(Duration::MAX), None),
        // The shortest retention is ten times the TTL.
        (
            3 * 24 * 3_600,
            Some(Duration::from_secs(30 * 24 * 3_600)),
            Some(30 * 24 * 3_600),
        ),
    ] {
        let resource = world.resource("job");
        let mut request = fenced(world, &resource).await.ttl(Duration::from_secs(ttl));
        if let Some(retention) = retention {
            request = request.counter_retention(retention);
        }
        let lease = request.acquire().await.unwrap();
        world.spread(&resource).await;
        for left in world.pttls(&format!("{resource}#fence")).await {
            match kept {
                Some(seconds) => assert!(
                    left > (seconds - 60) * 1_000 && left <= seconds * 1_000,
                    "{left} ms"
                ),
                None => assert_eq!(left, -1),
            }
        }
        drop(lease);
    }
}

/// Tokens rise whichever nodes lose the counter, and whether the lock is held or free (F5).
async fn lost_counters_start_ahead_of_every_token(world: &World) {
    settled(world).await;
    let resource = world.resource_with_own_counter("job").await;
    let began = Instant::now();
    let request = fenced(world, &resource).await;
    // Without counters, grants must be further apart than their proposed times err: by half of a round trip, such as these.
    let apart = began.elapsed();
    let mut lease = request.clone().acquire().await.unwrap();
    for losers in 0..1u32 << world.live().len() {
        let before = value(&lease);
        let held = losers % 2 == 0;
        if held {
            world.lose(&resource, losers).await;
        }
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        if !held {
            world.lose(&resource, losers).await;
        }
        tokio::time::sleep(apart).await;
        lease = request.clone().acquire().await.unwrap();
        assert!(
            before < value(&lease),
            "{before}, then {lease:?}, without {losers:b}"
        );
        world.spread(&resource).await;
    }
}

async fn non_numeric_counter_is_fault_and_leaves_no_lock(world: &World) {
    for (write, nonsense, named) in [
        ("SET", "seven", "#fence\" holds data of an unknown format"),
        ("SET", "9007199254740991", "fencing counter"),
        ("RPUSH", "seven", "#fence\" holds data of an unknown format"),
    ] {
        let resource = world.resource("job");
        let counter = format!("{resource}#fence");
        world.tell::<redis::Value>(write, &counter, &[nonsense]).await;
        let request = fenced(world, &resource).await.ttl(world.ttl());
        let in_table = request.node_budget(world.generous_timeout());
        let mut requests = vec![in_table.clone().counter_retention(Duration::MAX)];
        // To plain commands, a list looks like no counter key (A10).
        requests.extend((write == "SET").then_some(in_table));
        for request in requests {
            match request.try_acquire().await {
                Err(AcquireError::NoQuorum { votes, .. }) => {
                    assert!(votes.to_string().contains(named), "{votes}");
                }
                other => panic!("{other:?}"),
            }
            world.gone(&resource).await;
        }
    }
}

/// How many calls the nodes have refused that name a script which they do not know.
async fn unknown(world: &World) -> Vec<String> {
    let mut refused = Vec::new();
    for node in live(world) {
        let info = common::read_info(node, "errorstats").await;
        refused.extend(
            info.lines()
                .filter(|line| line.contains("NOSCRIPT"))
                .map(str::to_owned),
        );
    }
    refused
}

async fn acquire_is_one_call_per_node_from_first_use(world: &World) {
    settled(world).await;
    let made = undisturbed(world, async |redlock| {
        let resource = world.resource("job");
        // A watchdog renews a second after the acquire, which would be another call.
        let request = redlock.lock(resource.as_str()).fencing(true).watchdog(false);
        // The script is used if the request timeout is only a few round trips long.
        let request = request.ttl(world.ttl()).node_budget(world.generous_timeout());
        let mut made = Vec::new();
        for _ in 0..3 {
            let before = unknown(world).await;
            take_calls(world).await;
            let lease = request.clone().acquire().await.unwrap();
            agreed(world, &resource, value(&lease)).await;
            made.extend(take_calls(world).await);
            // Otherwise, the text would have been sent as well.
            assert_eq!(unknown(world).await, before, "a node did not know the script");
            assert_eq!(lease.release().await, ReleaseOutcome::Released);
            world.gone(&resource).await;
        }
        made
    })
    .await;
    // Through fred, each acquire uses the script.
    let call = if world.is_through_fred { 'a' } else { 'P' };
    assert_eq!(made, vec![[call]; 3 * world.live().len()]);
}

async fn multi_lock_is_one_call_per_node(world: &World) {
    settled(world).await;
    for count in [1, 2, 8, 64] {
        let (made, partitions) = undisturbed(world, async |redlock| {
            let mut names: Vec<String> = (0..count).map(|_| world.resource("job")).collect();
            names.sort();
            let partition = |name: &String| common::cluster::partition_of(name, world.partitions());
            let last =
                std::collections::BTreeMap::from_iter(names.iter().map(|name| (partition(name), name)));
            let lease = redlock.lock_all(&names).watchdog(false).acquire().await.unwrap();
            futures_util::future::join_all(last.values().map(|name| world.spread(name))).await;
            assert_eq!(lease.release().await, ReleaseOutcome::Released);
            futures_util::future::join_all(last.values().map(|name| world.gone(name))).await;
            (take_calls(world).await, last.len())
        })
        .await;
        // In each partition, one call acquires, and one releases.
        assert_eq!(
            Vec::from_iter(made.iter().map(Vec::len)),
            vec![2 * partitions; world.live().len()],
            "{count} resources: {made:?}"
        );
    }
}
