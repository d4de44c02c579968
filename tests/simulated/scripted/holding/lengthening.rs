//! `extend_with_ttl` raises a lease's TTL (E9).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures_util::FutureExt;
use quorlock::simulation::Action;
use quorlock::{
    ConfigError, Drift, Error, ExtendError, Lease, LockRequest, LossReason, Redlock, ReleaseOutcome,
};
use tokio::time::{Instant, sleep};

use crate::scripted::nodes::{FaultyLine, Plan, Server, at_once, ms, redlock, scripted_nodes, yes};

const SHORT: Duration = ms(2_000);
const LONG: Duration = ms(20_000);
const VALIDITY: Duration = ms(19_798);

fn servers() -> Vec<Arc<Server>> {
    Server::several(3, Duration::ZERO)
}

fn client(servers: &[Arc<Server>]) -> Redlock {
    redlock(servers, Redlock::builder().ttl(SHORT).watchdog(false))
}

fn keys(servers: &[Arc<Server>]) -> Vec<usize> {
    servers.iter().map(|server| server.keys()).collect()
}

/// Returns a client whose extensions reach only the first server while the flag is set.
fn client_with_outage(servers: &[Arc<Server>]) -> (Redlock, Arc<AtomicBool>) {
    let is_out = Arc::new(AtomicBool::new(true));
    let line = |(number, server)| {
        let is_out = is_out.clone();
        FaultyLine::losing(server, move |action| {
            number > 0 && matches!(action, Action::Extend { .. }) && is_out.load(SeqCst)
        })
    };
    let lines = Vec::from_iter(servers.iter().enumerate().map(line));
    (
        redlock(&lines, Redlock::builder().ttl(SHORT).watchdog(false)),
        is_out,
    )
}

#[tokio::test(start_paused = true)]
async fn a_lock_a_reader_and_a_permit_keep_rivals_out_for_the_new_ttl() {
    type Request = fn(&Redlock) -> LockRequest;
    let (writer, permit): (Request, Request) =
        (|client| client.lock("job"), |client| client.semaphore("job", 1));
    let reader: Request = |client| client.lock("job").shared();
    for (own, rival) in [(writer, writer), (reader, writer), (permit, permit)] {
        let servers = servers();
        let lease = own(&client(&servers)).await.unwrap();
        let waiter = tokio::spawn(rival(&client(&servers)).forever().acquire());
        sleep(SHORT / 2).await;
        let began = Instant::now();
        let validity = lease.extend_with_ttl(LONG).await.unwrap();
        assert_eq!((validity + began.elapsed(), lease.ttl()), (VALIDITY, LONG));
        // The holder crashes.
        std::mem::forget(lease);
        let _lease = waiter.await.unwrap().unwrap();
        assert!(
            (LONG..LONG + ms(100)).contains(&began.elapsed()),
            "{:?}",
            began.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_shorter_ttl_extends_by_the_leases_own() {
    let servers = servers();
    let lease = client(&servers).lock("job").node_budget(ms(500)).await.unwrap();
    sleep(SHORT / 2).await;
    assert!(lease.extend_with_ttl(ms(100)).await.unwrap() > ms(1_900));
    assert_eq!((lease.ttl(), lease.renewals()), (SHORT, 1));
}

#[tokio::test(start_paused = true)]
async fn the_leases_own_drift_and_maximum_hold_apply() {
    let servers = servers();
    let request = |name| client(&servers).lock(name);
    let drift = Drift::from_ppm(250_000, Duration::ZERO);
    let drifting = redlock(&servers, Redlock::builder().ttl(SHORT).drift(drift));
    let drifting = drifting.lock("drifting").await.unwrap();
    assert!((ms(14_900)..=ms(15_000)).contains(&drifting.extend_with_ttl(LONG).await.unwrap()));
    let limited = request("limited").max_hold(2 * SHORT).await.unwrap();
    assert!((SHORT..=2 * SHORT).contains(&limited.extend_with_ttl(LONG).await.unwrap()));
    assert_eq!(limited.lost().await.reason, LossReason::MaxHold);
}

#[tokio::test(start_paused = true)]
async fn a_ttl_that_is_not_allowed_changes_no_lock() {
    let servers = servers();
    let builder = Redlock::builder().ttl(SHORT).guard_window(ms(60_000));
    let scope = redlock(&servers, builder).scope();
    let retained = scope.lock("b").counter_retention(ms(300_000)).await.unwrap();
    let both = scope.lock_all(["a", "b"]).await.unwrap();
    sleep(ms(10)).await;
    let executed = servers[0].executed();
    for ttl in [Duration::ZERO, Duration::MAX, ms(60_001), ms(30_001)] {
        for outcome in [
            retained.extend_with_ttl(ttl).await,
            both.extend_with_ttl(ttl).await,
        ] {
            let error = Error::from(outcome.unwrap_err());
            assert!(
                matches!(error, Error::Config(_)) && !error.is_retryable(),
                "{error}"
            );
        }
    }
    let error = both.leases()[0].extend_with_ttl(ms(60_001)).await.unwrap_err();
    assert!(
        matches!(error, ExtendError::Config(ConfigError::TtlBeyondGuard { .. })),
        "{error}"
    );
    sleep(ms(10)).await;
    assert_eq!(servers[0].executed(), executed);
    both.extend().await.unwrap();
    assert!(both.leases().iter().all(|lease| lease.ttl() == SHORT));
    assert!(both.extend_with_ttl(LONG).await.unwrap() > LONG - SHORT);
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_the_old_deadline_stands_and_the_release_deletes_the_longer_key() {
    let servers = servers();
    let lease = client_with_outage(&servers).0.lock("job").await.unwrap();
    let deadline = lease.deadline();
    let error = lease.extend_with_ttl(LONG).await.unwrap_err();
    assert!(matches!(error, ExtendError::NoQuorum { .. }), "{error}");
    assert_eq!((lease.deadline(), lease.ttl()), (deadline, SHORT));
    sleep(2 * SHORT).await;
    assert_eq!((lease.is_held(), keys(&servers)), (false, vec![1, 0, 0]));
    let _ = lease.release().await;
    sleep(ms(10)).await;
    assert_eq!(keys(&servers), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn later_renewals_use_the_ttl_of_a_failed_or_cancelled_call() {
    let servers = Server::several(3, ms(1));
    let (client, is_out) = client_with_outage(&servers);
    let failed = client.lock("failed").await.unwrap();
    let cancelled = client.lock("cancelled").watchdog(true).await.unwrap();
    failed.extend_with_ttl(LONG).await.unwrap_err();
    is_out.store(false, SeqCst);
    assert!(cancelled.extend_with_ttl(LONG).now_or_never().is_none());
    assert_eq!([failed.ttl(), cancelled.ttl()], [SHORT; 2]);
    failed.extend().await.unwrap();
    sleep(SHORT).await;
    assert_eq!([failed.ttl(), cancelled.ttl()], [LONG; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_handle_has_only_a_confirmed_ttl_and_an_older_handle_still_works() {
    let servers = servers();
    let lease = client_with_outage(&servers).0.lock("job").await.unwrap();
    lease.extend_with_ttl(LONG).await.unwrap_err();
    let older = lease.try_detach().unwrap().unwrap();
    let attached = client(&servers).attach(&older).await.unwrap();
    attached.extend_with_ttl(LONG).await.unwrap();
    assert_eq!(
        [older.ttl(), attached.try_detach().unwrap().unwrap().ttl()],
        [SHORT, LONG]
    );
    let _ = client(&servers)
        .attach(&older)
        .await
        .unwrap()
        .try_detach()
        .unwrap();
    sleep(LONG / 2).await;
    assert_eq!(keys(&servers), [1; 3]);
    let outcome = client(&servers).release_detached(&older).await;
    assert_eq!(outcome, Ok(ReleaseOutcome::Released));
}

#[tokio::test(start_paused = true)]
async fn only_a_request_timeout_that_was_not_chosen_follows_the_confirmed_ttl() {
    let time_to_fail = async |lease: &Lease| {
        let began = Instant::now();
        lease.extend_with_ttl(LONG).await.unwrap_err();
        began.elapsed()
    };
    for (chosen, before, after) in [(None, 200, 2_000), (Some(300), 300, 300)] {
        let is_hung = Arc::new(AtomicBool::new(false));
        let hangs = is_hung.clone();
        let nodes = scripted_nodes(1, move |_, action| {
            if hangs.load(SeqCst) {
                Plan::Never
            } else {
                at_once(Ok(yes(action)))
            }
        });
        let mut request = redlock(&nodes, Redlock::builder())
            .lock("job")
            .ttl(SHORT)
            .watchdog(false);
        if let Some(timeout) = chosen {
            request = request.node_budget(ms(timeout));
        }
        let lease = request.await.unwrap();
        is_hung.store(true, SeqCst);
        assert_eq!(time_to_fail(&lease).await, ms(before));
        is_hung.store(false, SeqCst);
        lease.extend().await.unwrap();
        is_hung.store(true, SeqCst);
        assert_eq!(time_to_fail(&lease).await, ms(after));
    }
}

/// Observers would otherwise miss a leader that stalls for longer than its first TTL.
#[tokio::test(start_paused = true)]
async fn a_leaders_term_is_stored_for_the_longer_ttl() {
    let nodes = scripted_nodes(1, |_, action| at_once(Ok(yes(action))));
    let election = redlock(&nodes, Redlock::builder()).election("leader").ttl(SHORT);
    let leadership = election.campaign().await.unwrap();
    sleep(ms(10)).await;
    leadership.extend_with_ttl(LONG).await.unwrap();
    sleep(SHORT / 3).await;
    let terms = nodes[0].calls().into_iter().filter_map(|call| match call.action {
        Action::Proclaim { ttl, .. } => Some(ttl),
        _ => None,
    });
    assert_eq!(Vec::from_iter(terms), [2 * SHORT, 2 * LONG]);
}
