//! Tests of what happens to a lost lease's keys (E6), and of losses that are only detected by the release (E7).

use std::sync::Arc;

use quorlock::simulation::{Action, Fault, Reply};
use quorlock::{Lease, LockRequest, LossReason, Redlock, RunError};
use tokio::time::{Instant, sleep, timeout};

use crate::scripted::nodes::{Plan, ScriptedNode, Server, at_once, ms, redlock, scripted_nodes, yes};
use crate::scripted::waiting::crowd::{new_client, servers};

const TTL: u64 = 3_000;

/// Long enough for any request that was sent to arrive.
async fn requests_arrive() {
    sleep(ms(100)).await;
}

/// Flushes two of three servers, and waits until the holder's next renewal has detected the loss.
async fn lose(servers: &[Arc<Server>], lost: impl Future<Output = quorlock::Lost>) {
    servers[..2].iter().for_each(|server| server.forget());
    assert!(matches!(lost.await.reason, LossReason::Gone(_)));
    requests_arrive().await;
}

fn has_key(server: &Server, resource: &str) -> bool {
    server.with_keyspace(|keyspace| keyspace.string(&format!("quorlock:{resource}")).is_some())
}

fn each_kind(redlock: &Redlock) -> [LockRequest; 3] {
    let requests = [
        redlock.lock("writer"),
        redlock.lock("reader").shared(),
        redlock.semaphore("permit", 1),
    ];
    requests.map(|request| request.ttl(ms(TTL)))
}

#[tokio::test(start_paused = true)]
async fn lost_lease_keeps_keys_until_drop_or_release() {
    let servers = servers(3);
    let client = new_client(&servers);
    for is_dropped in [true, false] {
        for request in each_kind(&client) {
            let lease = request.acquire().await.unwrap();
            lose(&servers, lease.lost()).await;
            // A handle does not own the lease, so it does not keep the keys from being deleted.
            let handle = lease.handle();
            assert!(has_key(&servers[2], handle.resource()), "{lease:?}");
            if is_dropped {
                drop(lease);
            } else {
                assert_eq!(lease.release().await, quorlock::ReleaseOutcome::AlreadyGone);
            }
            requests_arrive().await;
            assert!(!has_key(&servers[2], handle.resource()), "{handle:?}");
            assert_eq!(servers[2].expired(), 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lost_term_keeps_keys_until_resignation() {
    let servers = servers(3);
    let election = new_client(&servers).election("cron").ttl(ms(TTL));
    let leadership = election.campaign().await.unwrap();
    lose(&servers, leadership.lost()).await;
    assert!(has_key(&servers[2], "cron"));
    let _ = leadership.resign().await;
    requests_arrive().await;
    assert!(!has_key(&servers[2], "cron"));
}

#[tokio::test(start_paused = true)]
async fn remaining_keys_of_lock_all_stay_until_it_is_dropped() {
    let servers = servers(3);
    let request = new_client(&servers).lock_all(["a", "b"]).ttl(ms(TTL));
    let lease = request.acquire().await.unwrap();
    lose(&servers, lease.lost()).await;
    assert_eq!(servers[2].keys(), 2);
    drop(lease);
    requests_arrive().await;
    assert_eq!(servers[2].keys(), 0);
}

#[tokio::test(start_paused = true)]
async fn lost_lease_blocks_own_process_at_most_one_ttl() {
    let servers = servers(3);
    let client = new_client(&servers);
    for request in [client.lock("writer"), client.semaphore("permit", 1)] {
        let request = request.ttl(ms(TTL));
        let lost = request.clone().acquire().await.unwrap();
        let waiter = tokio::spawn(request.acquire());
        lose(&servers, lost.lost()).await;
        let since = Instant::now();
        let _next: Lease = waiter.await.unwrap().unwrap();
        assert!(since.elapsed() <= ms(TTL), "{:?}", since.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn lost_permit_does_not_hide_another_process_releasing_it() {
    let servers = servers(3);
    let permit = new_client(&servers).semaphore("pool", 1);
    let lost = permit.clone().acquire().await.unwrap();
    lose(&servers, lost.lost()).await;
    let other = new_client(&servers).semaphore("pool", 1).acquire().await.unwrap();
    let waiter = tokio::spawn(permit.acquire());
    sleep(ms(15_000)).await;
    let _ = other.release().await;
    let _next: Lease = timeout(ms(100), waiter).await.unwrap().unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn detaching_a_lost_lease_leaves_its_keys_to_expire() {
    let servers = servers(3);
    let lease = new_client(&servers).lock("job").acquire().await.unwrap();
    lose(&servers, lease.lost()).await;
    assert!(lease.try_detach().unwrap().is_none());
    requests_arrive().await;
    assert!(has_key(&servers[2], "job"));
}

fn releases(node: &ScriptedNode) -> usize {
    node.calls().iter().filter(|call| call.is_release()).count()
}

#[tokio::test(start_paused = true)]
async fn expired_lease_keeps_its_keys() {
    let nodes = scripted_nodes(3, |_, action| match action {
        Action::Extend { .. } => Plan::Never,
        other => at_once(Ok(yes(other))),
    });
    let request = redlock(&nodes, Redlock::builder()).lock("job").ttl(ms(TTL));
    let lease = request.acquire().await.unwrap();
    assert!(matches!(lease.lost().await.reason, LossReason::Expired { .. }));
    requests_arrive().await;
    assert_eq!(releases(&nodes[0]), 0);
    drop(lease);
    assert_eq!(releases(&nodes[0]), 1);
}

#[tokio::test(start_paused = true)]
async fn a_loss_by_max_hold_deletes_the_keys_at_once() {
    let servers = servers(3);
    let request = new_client(&servers).lock("job").ttl(ms(TTL)).max_hold(ms(500));
    let lease = request.acquire().await.unwrap();
    assert_eq!(lease.lost().await.reason, LossReason::MaxHold);
    requests_arrive().await;
    assert!(servers.iter().all(|server| server.keys() == 0));
}

/// Runs short work on three nodes that answer its release as planned.
async fn run_with_release(plans: [Plan; 3]) -> Result<(), RunError> {
    let nodes = scripted_nodes(3, move |node, action| match action {
        Action::Release { .. } => plans[node].clone(),
        other => at_once(Ok(yes(other))),
    });
    let request = redlock(&nodes, Redlock::builder()).lock("job").ttl(ms(TTL));
    request
        .watchdog(false)
        .run(async |_| sleep(ms(2_500)).await)
        .await
}

fn after(millis: u64, reply: Reply) -> Plan {
    Plan::Answer(ms(millis), Ok(reply))
}

#[tokio::test(start_paused = true)]
async fn run_reports_takeover_in_any_reply_order() {
    for missing_after in [0, 15, 30] {
        let plans = [
            after(10, Reply::Foreign),
            after(20, Reply::Foreign),
            after(missing_after, Reply::Missing),
        ];
        let outcome = run_with_release(plans).await;
        let Err(RunError::Lost(lost)) = outcome else {
            panic!("{outcome:?}");
        };
        assert!(matches!(lost.reason, LossReason::Gone(_)), "{lost}");
    }
}

#[tokio::test(start_paused = true)]
async fn flushed_hung_and_late_nodes_prove_no_takeover() {
    let (missing, foreign) = (after(0, Reply::Missing), after(0, Reply::Foreign));
    // The lease has 468 ms left when the work ends.
    let late = after(600, Reply::Foreign);
    for plans in [
        [missing.clone(), missing.clone(), missing.clone()],
        [missing.clone(), missing.clone(), foreign.clone()],
        [missing, foreign.clone(), Plan::Never],
        [foreign.clone(), Plan::Never, Plan::Never],
        [foreign, late.clone(), late],
    ] {
        let shown = format!("{plans:?}");
        run_with_release(plans).await.expect(&shown);
    }
}

#[tokio::test(start_paused = true)]
async fn a_resent_release_proves_no_loss() {
    // The release was resent. Its first copy may have deleted the key, and a waiter may have taken the lock since.
    let mut first = Some(Fault::ConnectionLost {
        reason: "reset".into(),
    });
    let node = ScriptedNode::new(0, move |action| match action {
        Action::Release { .. } => match first.take() {
            Some(fault) => Plan::Answer(ms(10), Err(fault)),
            None => at_once(Ok(Reply::Foreign)),
        },
        other => at_once(Ok(yes(other))),
    });
    node.connect(1);
    let redlock = redlock(std::slice::from_ref(&node), Redlock::builder());
    let reconnect = async {
        sleep(ms(5)).await;
        node.connect(2);
    };
    let (outcome, ()) = tokio::join!(redlock.lock("job").run(async |_| ()), reconnect);
    assert!(releases(&node) >= 2);
    outcome.unwrap();
}

#[tokio::test(start_paused = true)]
async fn run_reports_only_conflicting_rivals() {
    type Request = fn(&Redlock) -> LockRequest;
    let writer: Request = |redlock| redlock.lock("job");
    let reader: Request = |redlock| redlock.lock("job").shared();
    let only_permit: Request = |redlock| redlock.semaphore("job", 1);
    for (number, (own, rival, is_excluded)) in [
        (writer, writer, true),
        (writer, reader, true),
        (writer, only_permit, true),
        (reader, writer, true),
        (reader, reader, false),
        (only_permit, only_permit, true),
    ]
    .into_iter()
    .enumerate()
    {
        for min_hold in [0, TTL] {
            let servers = servers(3);
            let mut rival_lease = None;
            let outcome = own(&new_client(&servers)).min_hold(ms(min_hold)).run(async |_| {
                servers.iter().for_each(|server| server.forget());
                rival_lease = Some(rival(&new_client(&servers)).acquire().await.unwrap());
            });
            let is_lost = matches!(outcome.await, Err(RunError::Lost(_)));
            assert_eq!(is_lost, is_excluded, "case {number}, min_hold {min_hold}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_holder_of_another_permit_is_no_rival() {
    let servers = servers(3);
    let mut others = Vec::new();
    let outcome = new_client(&servers).semaphore("job", 2).run(async |own| {
        servers.iter().for_each(|server| server.forget());
        let permit = new_client(&servers).semaphore("job", 2);
        others.push(permit.clone().acquire().await.unwrap());
        others.push(permit.acquire().await.unwrap());
        others.retain(|other| other.permit() != own.permit());
        requests_arrive().await;
    });
    outcome.await.unwrap();
    assert_eq!(others.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn lock_all_and_run_once_report_loss_at_release() {
    let servers = servers(3);
    let take_over = async || {
        servers.iter().for_each(|server| server.forget());
        let rival = new_client(&servers).lock("b").acquire().await.unwrap();
        rival.try_detach().unwrap().unwrap();
    };
    let outcome = new_client(&servers)
        .lock_all(["a", "b"])
        .run(async |_| take_over().await)
        .await;
    assert!(
        matches!(&outcome, Err(RunError::Lost(lost)) if &*lost.resource == "b"),
        "{outcome:?}"
    );

    servers.iter().for_each(|server| server.forget());
    let once = new_client(&servers)
        .lock("b")
        .run_once(crate::scripted::nodes::today(), async |_| {
            take_over().await;
            Ok::<_, RunError>(())
        });
    let outcome = once.await;
    assert!(matches!(outcome, Err(RunError::Lost(_))), "{outcome:?}");
}
