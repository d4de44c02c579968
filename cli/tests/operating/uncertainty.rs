//! Reports beside nodes that may have any key, and beside stale keys (H10).

use std::time::Duration;

use futures_util::future::join_all;
use quorlock::testbed::{Data, TestNode, Testbed};
use quorlock::{LockStatus, Redlock};
use serde_json::Value;

use crate::support::{AWAIT_ALL_NODES, ends, eventually, finish, json, text, tool, with};
use crate::{behind_proxies, testbed};

enum Kind {
    Lock,
    Reader,
    Permit,
}

/// Acquires a lease on all nodes, and returns its handle. A semaphore has two permits.
async fn acquire(testbed: &Testbed, kind: Kind, name: &str) -> String {
    let builder = Redlock::builder()
        .urls(testbed.urls())
        .connect_timeout(common::PATIENCE);
    let redlock = builder.connect_grace(common::PATIENCE).connect().await.unwrap();
    let request = match kind {
        Kind::Lock => redlock.lock(name),
        Kind::Reader => redlock.lock(name).shared(),
        Kind::Permit => redlock.semaphore(name, 2),
    };
    let lease = request.await.unwrap();
    eventually("all nodes have the lease", async || {
        let _ = lease.extend().await;
        let keys = join_all(testbed.nodes().iter().map(|node| value_on(node, name))).await;
        keys.iter()
            .all(|value| value.contains(&lease.owner().to_string()))
    })
    .await;
    lease.try_detach().unwrap().unwrap().to_string()
}

/// Returns the exit code and the document of `show`.
async fn show(testbed: &Testbed, name: &str) -> (Option<i32>, Value) {
    let output = finish(with(&testbed.urls(), &["show", "--json", name])).await;
    (
        output.status.code(),
        serde_json::from_slice(&output.stdout).unwrap(),
    )
}

async fn value_on(node: &TestNode, name: &str) -> String {
    let value = common::tell(node, &["GET", &format!("quorlock:{name}")]).await;
    value.as_str().unwrap_or_default().to_owned()
}

async fn set_on(node: &TestNode, name: &str, value: &str, ttl_ms: &str) {
    common::tell(node, &["SET", &format!("quorlock:{name}"), value, "PX", ttl_ms]).await;
}

async fn delete_on(node: &TestNode, name: &str) {
    common::tell(node, &["DEL", &format!("quorlock:{name}")]).await;
}

async fn restart_empty(node: &TestNode) {
    node.kill().await.unwrap();
    node.restart(Data::Wipe).await.unwrap();
}

#[tokio::test]
async fn a_restarted_node_is_no_witness_against_a_lease() {
    let testbed = testbed().await;
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    acquire(&testbed, Kind::Lock, "lock").await;
    acquire(&testbed, Kind::Reader, "reader").await;
    acquire(&testbed, Kind::Permit, "permit").await;
    acquire(&testbed, Kind::Lock, "held").await;
    for name in ["lock", "reader", "permit"] {
        delete_on(&nodes[0], name).await;
    }
    common::tell(&nodes[2], &["SET", "quorlock:endless", "other"]).await;
    restart_empty(&nodes[1]).await;

    for (name, code, status) in [
        ("lock", 69, "unknown"),
        ("reader", 69, "unknown"),
        ("permit", 69, "unknown"),
        ("held", 0, "held"),
        ("unused", 0, "free"),
    ] {
        let (ended, shown) = show(&testbed, name).await;
        assert_eq!((ended, &shown["status"]), (Some(code), &status.into()), "{name}");
        assert_eq!(shown["is_holder_count_uncertain"], status == "unknown", "{name}");
    }
    let shown = ends(&urls, "show lock", 69).await;
    assert!(
        shown.starts_with("lock: unknown, because nodes in their restart guard"),
        "{shown}"
    );
    let top = json(&urls, &["top"]).await;
    assert_eq!((&top["held"], &top["uncertain"]), (&1.into(), &4.into()));

    let leaked = finish(with(&urls, &["locks", "--leaked", "--json"])).await;
    let leak: Value = serde_json::from_slice(&leaked.stdout).unwrap();
    assert_eq!(leak["leaks"], serde_json::json!(["no_expiry"]));
    let stderr = text(&leaked.stderr);
    assert!(
        stderr.contains("uncertain whether some keys are leaked") && stderr.contains("4 locks"),
        "{stderr}"
    );
}

#[tokio::test]
async fn break_does_not_take_a_lost_key_for_the_end_of_a_lease() {
    let testbed = testbed().await;
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    let mut owners = Vec::new();
    for name in ["job", "whole"] {
        acquire(&testbed, Kind::Lock, name).await;
        owners.push(value_on(&nodes[0], name).await);
    }
    delete_on(&nodes[2], "job").await;
    restart_empty(&nodes[0]).await;
    let line = format!("break --patience 100ms --owner {} job", owners[0]);
    let output = ends(&urls, &line, 69).await;
    let expected = "job: it is not known whether the lease has ended: deleted on 1 of 3 nodes";
    assert!(output.starts_with(expected), "{output}");
    // The other two nodes decide about a lease that both have.
    let output = ends(&urls, &format!("break --now --owner {} whole", owners[1]), 0).await;
    assert!(output.starts_with("whole: broken"), "{output}");

    restart_empty(&nodes[1]).await;
    let output = ends(&urls, "break job", 69).await;
    assert!(output.contains("it is not known whether"), "{output}");
}

#[tokio::test]
async fn the_library_denies_no_valid_lease_after_restarts_or_a_flush() {
    for is_flush in [false, true] {
        let testbed = testbed().await;
        let builder = Redlock::builder()
            .urls(testbed.urls())
            .connect_timeout(common::PATIENCE);
        let observer = builder.connect_grace(common::PATIENCE).connect().await.unwrap();
        acquire(&testbed, Kind::Lock, "job").await;
        assert_eq!(observer.inspect("unused").await.unwrap().status, LockStatus::Free);
        for node in &testbed.nodes()[..2] {
            if is_flush {
                common::tell(node, &["FLUSHALL"]).await;
            } else {
                restart_empty(node).await;
            }
        }
        eventually("all nodes answer", async || {
            let lock = observer.inspect("job").await.unwrap();
            assert_eq!((lock.status, lock.leaks(true)), (LockStatus::Unknown, vec![]));
            lock.nodes.iter().all(|node| node.key.is_ok())
        })
        .await;
    }
}

#[tokio::test]
async fn a_leak_stays_a_leak_if_the_restarted_node_cannot_complete_its_quorum() {
    let testbed = Testbed::start(5).await.unwrap();
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    acquire(&testbed, Kind::Lock, "job").await;
    for node in &nodes[..3] {
        delete_on(node, "job").await;
    }
    restart_empty(&nodes[3]).await;
    let (code, shown) = show(&testbed, "job").await;
    assert_eq!((code, &shown["status"]), (Some(0), &"partial".into()));
    let leaked = ends(&urls, "locks --leaked", 0).await;
    assert!(
        leaked.starts_with("job: keys on too few") && !leaked.contains("uncertain"),
        "{leaked}"
    );

    // A restarted node and a dead node together can.
    nodes[0].kill().await.unwrap();
    let (code, shown) = show(&testbed, "job").await;
    assert_eq!((code, &shown["status"]), (Some(69), &"unknown".into()));
}

#[tokio::test]
async fn counts_beside_a_dead_node_are_uncertain_only_if_a_holder_may_be_missing() {
    let testbed = testbed().await;
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    acquire(&testbed, Kind::Permit, "pool").await;
    let one_permit = value_on(&nodes[0], "pool").await;
    acquire(&testbed, Kind::Permit, "pool").await;
    acquire(&testbed, Kind::Lock, "deploy").await;
    nodes[1].kill().await.unwrap();
    for line in ["show pool", "locks", "locks --holders", "locks --leaked"] {
        let output = ends(&urls, line, 0).await;
        assert!(!output.contains("uncertain"), "{line}: {output}");
    }
    assert_eq!(show(&testbed, "pool").await.1["is_holder_count_uncertain"], false);

    // The later leases now need the dead node for their quorums.
    set_on(&nodes[0], "pool", &one_permit, "30000").await;
    delete_on(&nodes[0], "deploy").await;
    for line in ["show pool", "locks pool", "top"] {
        let output = ends(&urls, line, 0).await;
        assert!(
            output.contains("1 holder of 2 permits (the count is uncertain)"),
            "{line}: {output}"
        );
    }
    assert_eq!(show(&testbed, "pool").await.1["is_holder_count_uncertain"], true);
    for name in ["pool", "deploy"] {
        let output = ends(&urls, &format!("locks --holders {name}"), 0).await;
        assert!(
            output.contains("the counts are uncertain") && output.contains(name),
            "{output}"
        );
    }
    let owner = show(&testbed, "pool").await.1["sharers"][0]["owner"].take();
    let broken = ends(
        &urls,
        &format!("break --now --owner {} pool", owner.as_str().unwrap()),
        0,
    )
    .await;
    assert!(broken.contains("other holders may go on"), "{broken}");
}

#[tokio::test]
async fn a_holder_does_not_get_the_expiry_of_a_stale_key() {
    let testbed = testbed().await;
    let (urls, stale_node) = (testbed.urls(), &testbed.nodes()[0]);
    acquire(&testbed, Kind::Lock, "earlier").await;
    let stale = value_on(stale_node, "earlier").await;
    acquire(&testbed, Kind::Lock, "job").await;
    set_on(stale_node, "job", &stale, "3000000").await;
    // The key of readers has the holder's entry, but lasts as long as an earlier reader's.
    acquire(&testbed, Kind::Reader, "readers").await;
    let readers = value_on(stale_node, "readers").await;
    let (entry, expires) = readers.rsplit_once(':').unwrap();
    let share = entry.rsplit(':').next().unwrap();
    let later = (expires.parse::<u64>().unwrap() + 3_000_000).to_string();
    let with_stale = format!("{readers} {stale}:{share}:{later}");
    common::tell(
        stale_node,
        &["SET", "quorlock:readers", &with_stale, "PXAT", &later],
    )
    .await;

    let is_within_ttl = |report: &Value| report["remaining_ms"].as_u64().unwrap() <= 30_000;
    for name in ["job", "readers"] {
        let (_, shown) = show(&testbed, name).await;
        assert!(
            is_within_ttl(&shown) && is_within_ttl(&json(&urls, &["locks", name]).await),
            "{shown}"
        );
    }
    let line = format!("run --json --no-wait {AWAIT_ALL_NODES} job -- true");
    let refusal = ends(&urls, &line, 75).await;
    let event: Value = serde_json::from_str(refusal.lines().last().unwrap()).unwrap();
    assert!(
        is_within_ttl(&event) && !refusal.contains("expires in 49m"),
        "{refusal}"
    );

    common::tell(stale_node, &["PERSIST", "quorlock:job"]).await;
    let shown = ends(&urls, "show job", 0).await;
    assert!(shown.contains("unless renewed, on 2 of 3 nodes"), "{shown}");
}

#[tokio::test]
async fn release_says_whether_it_knows_that_the_lease_was_valid() {
    let testbed = behind_proxies(3).await;
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    let handle = acquire(&testbed, Kind::Lock, "valid").await;
    assert_eq!(json(&urls, &["release", &handle]).await["validity"], "valid");
    eventually("all keys are gone", async || {
        common::keys(&nodes[0]).await + common::keys(&nodes[1]).await == 0
    })
    .await;
    let ended = ends(&urls, &format!("release --json {handle}"), 79).await;
    assert!(ended.contains(r#""validity":"ended""#), "{ended}");

    // One node has the key, another has not, and the deciding node does not answer.
    let handles = [
        acquire(&testbed, Kind::Lock, "a").await,
        acquire(&testbed, Kind::Lock, "b").await,
    ];
    let whole = acquire(&testbed, Kind::Lock, "whole").await;
    delete_on(&nodes[0], "a").await;
    delete_on(&nodes[0], "b").await;
    nodes[2].proxy().unwrap().cut();
    let released = finish(with(&urls, &["release", "--json", &handles[0]])).await;
    assert_eq!(released.status.code(), Some(69));
    let released: Value = serde_json::from_slice(&released.stdout).unwrap();
    assert_eq!(
        (&released["outcome"], &released["validity"]),
        (&"released".into(), &"unknown".into())
    );
    let output = ends(&urls, &format!("release -q {}", handles[1]), 69).await;
    assert_eq!(
        output,
        "b: released, which needs no retry, but it is unknown whether the lease was still valid\n"
    );
    assert_eq!(
        ends(&urls, &format!("release -q {whole}"), 0).await,
        "whole: released\n"
    );
}

/// An operator has such a list while a change of the set waits for its new nodes.
#[tokio::test]
async fn nodes_outside_the_list_in_use_are_no_witnesses_against_a_lease() {
    let testbed = Testbed::start(5).await.unwrap();
    let urls = testbed.urls();
    let builder = Redlock::builder()
        .urls(&urls[..3])
        .connect_timeout(common::PATIENCE);
    let redlock = builder.own_thread(true).connect().await.unwrap();
    let _lease = common::acquire_on_all(&redlock, "job").await;
    for (urls, code, status) in [(&urls[..3], 0, "held"), (&urls[2..], 69, "unknown")] {
        let shown = ends(urls, "show --json job", code).await;
        assert!(shown.contains(&format!(r#""status":"{status}""#)), "{shown}");
    }
}

#[tokio::test]
async fn a_report_names_the_other_list_that_makes_it_uncertain() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let builder = Redlock::builder()
        .urls(&urls[..1])
        .connect_timeout(common::PATIENCE);
    let stray = builder.own_thread(true).connect().await.unwrap();
    let _lease = common::acquire_on_all(&stray, "job").await;
    for line in [
        "show free",
        "show job",
        "locks",
        "locks --leaked",
        "locks --holders",
    ] {
        let (_, output) = tool(&urls, line).await;
        assert!(
            output.contains("another list of nodes is in use"),
            "{line}: {output}"
        );
    }
    let shown = ends(&urls[..1], "show job", 0).await;
    assert!(!shown.contains("may lack"), "{shown}");
}

#[tokio::test]
async fn an_emptied_node_of_a_pinned_set_is_no_witness_against_a_lease() {
    let testbed = testbed().await;
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    ends(&urls, "members change --yes --pin", 0).await;
    let builder = Redlock::builder().urls(&urls).connect_timeout(common::PATIENCE);
    let redlock = builder.own_thread(true).connect().await.unwrap();
    for name in ["job", "held"] {
        common::acquire_on_all(&redlock, name)
            .await
            .try_detach()
            .unwrap()
            .unwrap();
    }
    redlock.shutdown_within(Duration::MAX).await;
    delete_on(&nodes[2], "job").await;
    restart_empty(&nodes[0]).await;

    let shown = ends(&urls, "show job", 69).await;
    assert!(shown.starts_with("job: unknown"), "{shown}");
    let leaked = ends(&urls, "locks --leaked", 0).await;
    assert!(!leaked.contains("keys on too few"), "{leaked}");
    for output in [shown, leaked, ends(&urls, "locks", 0).await] {
        assert!(output.contains("outside the set"), "{output}");
        assert!(
            output.contains("has lost the data that it had when it joined"),
            "{output}"
        );
    }
    // The other two nodes still decide what they agree on.
    for (name, status) in [("held", "held"), ("unused", "free")] {
        let shown = ends(&urls, &format!("show --json {name}"), 0).await;
        assert!(shown.contains(&format!(r#""status":"{status}""#)), "{shown}");
        assert!(!shown.contains("may lack"), "{shown}");
    }
}

#[tokio::test]
async fn no_list_is_complete_if_most_of_a_pinned_set_is_emptied() {
    let testbed = testbed().await;
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    ends(&urls, "members change --yes --pin", 0).await;
    restart_empty(&nodes[0]).await;
    assert!(ends(&urls, "locks", 0).await.contains("no locks"));

    restart_empty(&nodes[1]).await;
    for line in ["locks", "locks --leaked"] {
        let output = ends(&urls, line, 69).await;
        assert!(
            output.contains("has lost the data that it had when it joined"),
            "{output}"
        );
        assert!(
            !output.contains("no locks") && !output.contains("no leaked"),
            "{output}"
        );
    }
}

#[tokio::test]
async fn only_a_command_that_can_accept_eviction_advises_it() {
    let testbed = crate::one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    ends(&urls, "run job -- true", 0).await;
    common::tell(node, &["SET", "cached", "x", "EX", "600"]).await;
    common::tell(node, &["CONFIG", "SET", "maxmemory-policy", "volatile-ttl"]).await;
    common::tell(node, &["CONFIG", "SET", "maxmemory", "1"]).await;
    eventually("a key is evicted", async || {
        common::tell(node, &["EXISTS", "cached"]).await.as_int() == Some(0)
    })
    .await;
    common::tell(node, &["CONFIG", "SET", "maxmemory", "1gb"]).await;

    // The window keeps the guard running on a slow machine.
    for line in ["show job", "show --json job", "locks", "wait -n job"] {
        let output = ends(&urls, &format!("{line} --guard-window 10m"), 69).await;
        assert!(
            output.contains("noeviction") && !output.contains("accept"),
            "{line}: {output}"
        );
    }
    let leader = ends(&urls, "leader job --guard-window 10m", 69).await;
    assert!(
        leader.starts_with("the leader of job is unknown") && !leader.contains("accept"),
        "{leader}"
    );
    let refusal = ends(&urls, "run -n --guard-window 10m job -- true", 69).await;
    assert!(refusal.contains("--accept-eviction"), "{refusal}");
}

#[tokio::test]
async fn the_clients_of_a_longer_prefix_are_not_listed() {
    let testbed = crate::one_node().await;
    let builder = |prefix: &str| {
        Redlock::builder()
            .urls(testbed.urls())
            .key_prefix(prefix)
            .restart_guard(false)
    };
    let mut clients = Vec::new();
    for (prefix, name) in [
        ("shop:", "ours"),
        ("shop:staging:", "theirs"),
        ("shop:a", "theirs"),
    ] {
        let client = builder(prefix).name(name).connect_timeout(common::PATIENCE);
        clients.push(client.connect().await.unwrap());
    }
    let lists = builder("shop:").registrations().await.unwrap().lists;
    let listed: Vec<_> = lists.iter().flat_map(|list| &list.clients).collect();
    assert!(
        matches!(listed[..], [only] if only.starts_with("ours")),
        "{listed:?}"
    );
}
