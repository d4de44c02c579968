//! The restart guard: nodes that may have forgotten locks (R2).

use std::net::SocketAddr;
use std::time::Duration;

use quorlock::node::{Fault, NodeState, Unfit};
use quorlock::testbed::{Data, Testbed};
use quorlock::{AcquireError, Lease, Redlock};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::data_loss::records::{configure, durable, id, restart};
use crate::data_loss::{LONG, WINDOW, all_up, grant, on};
use common::forwarder::{Forwarder, unchanged};
use common::{PATIENCE, eventually};

/// Makes an attempt that fails. Returns each node's fault; `None` without one.
async fn faults(redlock: &Redlock) -> Vec<Option<Fault>> {
    let error = redlock.lock("job").try_acquire().await.unwrap_err();
    let votes = error.votes().unwrap().iter();
    votes
        .map(|vote| vote.answer.clone().and_then(Result::err))
        .collect()
}

/// Returns whether the node is left out for about the locks' lifetime and a heartbeat period.
fn is_left_out(fault: Option<&Fault>) -> bool {
    is_left_out_for(fault, LONG + Duration::from_secs(5))
}

/// Returns whether the node is left out for about this time.
fn is_left_out_for(fault: Option<&Fault>, guard: Duration) -> bool {
    const TOLERANCE: Duration = Duration::from_secs(3);
    let limits = guard - TOLERANCE..=guard + TOLERANCE;
    match fault {
        Some(Fault::Restarted { ago, remaining }) => limits.contains(&(*ago + *remaining)),
        // The node's earlier incarnation may have held a lock.
        Some(Fault::Replaced { remaining }) => *remaining <= guard + TOLERANCE,
        _ => false,
    }
}

async fn votes(redlock: &Redlock, number: usize) {
    eventually("the node gives locks", async || {
        let status = redlock.nodes().remove(number);
        matches!(status.state, NodeState::Up { .. }) && status.left_out.is_none()
    })
    .await;
}

/// The first client has nodes 0 and 1. Then node 1 forgets the lock, so nodes 1 and 2 would grant it to a second client.
async fn while_a_node_forgets(guard: bool) -> (Testbed, Lease, Result<Lease, AcquireError>) {
    let testbed = durable(3).await;
    let first = on(&testbed).restart_guard(guard).connect().await.unwrap();
    let lease = common::acquire_on_all(&first, "job").await;
    eventually("the last node has had the key", async || {
        let deleted = testbed.nodes()[2].command(&["DEL", "quorlock:job"]).await;
        deleted.unwrap().as_int() == Some(1)
    })
    .await;
    restart(&testbed, 1, Data::Wipe).await;
    let second = on(&testbed).restart_guard(guard).connect().await.unwrap();
    all_up(&second, &testbed).await;
    votes(&second, 2).await;
    let outcome = second.lock("job").try_acquire().await;
    (testbed, lease, outcome)
}

#[tokio::test]
async fn restart_guard_prevents_second_holder() {
    let (_testbed, lease, outcome) = while_a_node_forgets(true).await;
    let error = outcome.unwrap_err();
    let said = error.votes().unwrap().iter().nth(1).unwrap().answer.clone();
    assert!(is_left_out(said.unwrap().err().as_ref()), "{error}");
    assert!(
        error.to_string().contains("grants no locks for another"),
        "{error}"
    );
    assert!(lease.is_held());
}

#[tokio::test]
async fn disabled_restart_guard_allows_second_holder() {
    let (_testbed, lease, outcome) = while_a_node_forgets(false).await;
    let second = outcome.unwrap();
    assert!(
        lease.is_held() && second.is_held(),
        "expected two holders without the guard"
    );
    assert!(
        second.fencing_token() > lease.fencing_token(),
        "the second lease has no larger token"
    );
}

/// Connects a client whose heartbeats stay fresh for seconds. A renewal counts only that long, and a busy machine may be slow.
async fn with_long_window(testbed: &Testbed) -> Redlock {
    let builder = on(testbed).node_budget(PATIENCE);
    builder.connect().await.unwrap()
}

/// The node confirms renewals at once. Its data may be an old image, so new locks wait for the guard (M2).
#[tokio::test]
async fn durable_restart_allows_renewals_but_no_grants() {
    let testbed = durable(1).await;
    let probes_at_start = common::probes(&testbed.nodes()[0]).await;
    let redlock = with_long_window(&testbed).await;
    // The guard lasts the window and one heartbeat period.
    let guard = LONG + Duration::from_secs(5);
    let known = id(&testbed.nodes()[0]).await;
    let lease = redlock.lock("held").acquire().await.unwrap();
    for _ in 0..3 {
        restart(&testbed, 0, Data::Keep).await;
        eventually("the client has connected to the new process", async || {
            common::probes(&testbed.nodes()[0]).await > probes_at_start
        })
        .await;
        all_up(&redlock, &testbed).await;
        lease.extend().await.unwrap();
        assert!(is_left_out_for(faults(&redlock).await[0].as_ref(), guard));
    }
    let other = with_long_window(&testbed).await;
    assert!(is_left_out_for(faults(&other).await[0].as_ref(), guard));
    assert_eq!(id(&testbed.nodes()[0]).await, known);
}

/// The settings promise durability, but the data is gone, as in a container without a volume.
#[tokio::test]
async fn wiped_node_is_guarded_despite_durable_settings() {
    let testbed = durable(1).await;
    let redlock = on(&testbed).connect().await.unwrap();
    grant(&redlock.lock("job")).await;
    restart(&testbed, 0, Data::Wipe).await;
    all_up(&redlock, &testbed).await;
    assert!(is_left_out(faults(&redlock).await[0].as_ref()));
    // Later clients learn of it from the record.
    for _ in 0..2 {
        let other = on(&testbed).connect().await.unwrap();
        assert!(is_left_out(faults(&other).await[0].as_ref()));
    }
    // A restart that keeps the data does not undo the loss.
    restart(&testbed, 0, Data::Keep).await;
    all_up(&redlock, &testbed).await;
    assert!(is_left_out(faults(&redlock).await[0].as_ref()));
}

#[tokio::test]
async fn everysec_nodes_are_guarded_after_restart() {
    for (setting, value, said) in [
        ("appendfsync", "everysec", "appendfsync is everysec"),
        ("appendfsync", "no", "appendfsync is no"),
        ("appendonly", "no", "appendonly is off"),
        (
            "no-appendfsync-on-rewrite",
            "yes",
            "no-appendfsync-on-rewrite is yes",
        ),
    ] {
        let testbed = Testbed::builder()
            .nodes(1)
            .arg(setting, value)
            .start()
            .await
            .unwrap();
        let redlock = on(&testbed).connect().await.unwrap();
        let known = id(&testbed.nodes()[0]).await;
        restart(&testbed, 0, Data::Keep).await;
        all_up(&redlock, &testbed).await;
        assert!(
            is_left_out(faults(&redlock).await[0].as_ref()),
            "{setting} {value}"
        );
        assert_ne!(id(&testbed.nodes()[0]).await, known, "{setting} {value}");
        let status = &redlock.nodes()[0];
        let NodeState::Up { warnings } = &status.state else {
            panic!("{status:?}")
        };
        assert!(warnings[0].text.contains(said), "{warnings:?}");
        assert!(is_left_out(status.left_out.as_ref()), "{status:?}");
        let unguarded = on(&testbed).restart_guard(false).connect().await.unwrap();
        assert_eq!(unguarded.nodes()[0].left_out, None);
        grant(&unguarded.lock("job")).await;
    }
}

/// The guard lasts for the window, whatever the TTL, plus a heartbeat period, from the beginning of the incarnation (M2).
#[tokio::test]
async fn emptied_node_votes_again_after_guard() {
    let testbed = durable(1).await;
    for (ttl, window, look_millis) in [(3, 6, 1_000), (6, 3, 500)] {
        let builder = common::builder()
            .urls(testbed.urls())
            .ttl(Duration::from_secs(ttl))
            .node_budget(Duration::from_secs(ttl.min(window)) / 2)
            .guard_window(Duration::from_secs(window));
        let redlock = builder.connect().await.unwrap();
        restart(&testbed, 0, Data::Wipe).await;
        all_up(&redlock, &testbed).await;
        let fault = faults(&redlock).await.remove(0);
        let Some(Fault::Restarted { ago, remaining }) = fault else {
            panic!("{fault:?}")
        };
        assert_eq!(
            ago + remaining,
            Duration::from_millis(window * 1_000 + look_millis)
        );
        grant(&redlock.lock("job").within(LONG)).await;
    }
}

/// A replica lacks what its master had not passed on. Later clients learn of it from the record. Without a master (no server uses
/// port 1), a replica may refuse to say that it is one.
#[tokio::test]
async fn former_replica_is_guarded() {
    for stale in ["yes", "no"] {
        let testbed = durable(2).await;
        let redlock = on(&testbed).connect().await.unwrap();
        let (node, other) = (&testbed.nodes()[0], &testbed.nodes()[1]);
        let known = id(node).await;
        let port = match stale {
            "yes" => other.addr().port().to_string(),
            _ => "1".to_owned(),
        };
        for command in [
            ["CONFIG", "SET", "replica-serve-stale-data", stale].as_slice(),
            &["REPLICAOF", "127.0.0.1", &port],
        ] {
            assert!(!node.command(command).await.unwrap().is_error());
        }
        // The refused write makes the client probe the node.
        eventually("the client knows that the node is a replica", async || {
            drop(redlock.lock("job").try_acquire().await);
            matches!(
                redlock.nodes()[0].state,
                NodeState::Down(Fault::Unfit(Unfit::Replica) | Fault::MasterDown)
            )
        })
        .await;
        node.command(&["REPLICAOF", "NO", "ONE"]).await.unwrap();
        all_up(&redlock, &testbed).await;
        assert!(![known, id(other).await].contains(&id(node).await));
        let later = on(&testbed).connect().await.unwrap();
        all_up(&later, &testbed).await;
        for redlock in [&redlock, &later] {
            let faults = faults(redlock).await;
            assert!(is_left_out(faults[0].as_ref()), "{faults:?}");
            assert!(!is_left_out(faults[1].as_ref()), "{faults:?}");
        }
    }
}

/// Otherwise, the record would be trusted after a restart with better settings.
#[tokio::test]
async fn observed_weak_fsync_revokes_durability() {
    let testbed = durable(1).await;
    let redlock = on(&testbed).connect().await.unwrap();
    grant(&redlock.lock("job")).await;
    configure(&testbed, "appendfsync", "everysec").await;
    let _sees = on(&testbed).connect().await.unwrap();
    configure(&testbed, "appendfsync", "always").await;
    restart(&testbed, 0, Data::Keep).await;
    let other = on(&testbed).connect().await.unwrap();
    assert!(is_left_out(faults(&other).await[0].as_ref()));
}

/// The restarted server reads a file that lacks the latest data.
#[tokio::test]
async fn temporarily_disabled_aof_revokes_durability() {
    let testbed = durable(1).await;
    let node = &testbed.nodes()[0];
    let redlock = on(&testbed).connect().await.unwrap();
    let known = id(node).await;
    configure(&testbed, "appendonly", "no").await;
    let told = async || {
        let text = "return redis.call('GET', redis.call('KEYS', '*#client')[1])";
        let told = node.command(&["EVAL", text, "0"]).await.unwrap();
        told.as_str().unwrap().to_owned()
    };
    let before = told().await;
    let lease = redlock.lock("job").acquire().await.unwrap();
    eventually("the client has registered itself on the node again", async || {
        told().await != before
    })
    .await;
    restart(&testbed, 0, Data::Keep).await;
    let other = on(&testbed).connect().await.unwrap();
    eventually("the node has a new incarnation", async || {
        let attempt = other.lock("job").try_acquire().await;
        assert!(attempt.is_err() || !lease.is_held(), "two holders at once");
        id(node).await != known
    })
    .await;
    eventually("the node is left out", async || {
        is_left_out(faults(&other).await[0].as_ref())
    })
    .await;
}

#[tokio::test]
async fn only_the_window_lengthens_the_guard() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let guarded = Testbed::builder().nodes(1).arg("appendfsync", "no");
    let testbed = guarded.start().await.unwrap();
    let builder = || common::builder().urls(testbed.urls()).ttl(HOUR);
    // The second client would lengthen the guard of the first.
    for (builder, seconds) in [(builder(), 0..=36), (builder().guard_window(HOUR), 3_000..=3_606)] {
        let redlock = builder.connect_timeout(PATIENCE).connect().await.unwrap();
        let left = redlock.ready_in().unwrap();
        assert!(seconds.contains(&left.as_secs()), "{left:?}");
        let error = redlock.lock("job").try_acquire().await.unwrap_err().to_string();
        assert!(error.contains("(restart guard)"), "{error}");
    }
}

/// Returns the URL of a relay to `server`. Until `is_clear` is cancelled, requests take 100 ms, and replies no time.
async fn congested(server: SocketAddr, is_clear: CancellationToken) -> String {
    let requests = move |arrived: &mut Vec<u8>| {
        let due = timeout(Duration::from_millis(100), is_clear.clone().cancelled_owned());
        Some(unchanged(arrived)?.after(due))
    };
    Forwarder::start(server, move || (requests.clone(), unchanged))
        .await
        .url()
}

/// The client's best guess of the node's clock is 50 ms ahead. A job with one attempt would be lost if it went by that.
#[tokio::test]
async fn guard_ends_only_by_node_clock() {
    let guarded = Testbed::builder().nodes(1).arg("appendfsync", "no");
    let (testbed, is_clear) = (guarded.start().await.unwrap(), CancellationToken::new());
    let url = congested(testbed.nodes()[0].addr(), is_clear.clone()).await;
    let builder = common::builder().urls([url]).connect_timeout(PATIENCE);
    let redlock = builder.ttl(WINDOW).guard_window(WINDOW);
    let redlock = redlock.connect().await.unwrap();
    let is_ready = async {
        while redlock.ready_in() != Some(Duration::ZERO) {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, is_ready).await.unwrap();
    is_clear.cancel();
    let lease = redlock.lock("job").node_budget(WINDOW / 2).try_acquire().await;
    assert!(lease.unwrap().is_held());
}
