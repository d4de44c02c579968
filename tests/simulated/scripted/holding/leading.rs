//! Tests of leader election: when campaigns and terms begin and end (V).

use quorlock::simulation::Fault;
use quorlock::{AcquireError, Redlock};
use tokio::time::{Instant, sleep, timeout};

use crate::scripted::nodes::{at_once, ms, redlock, scripted_nodes, yes};
use crate::scripted::waiting::crowd::{ONE_WAY, assert_nothing_left, new_client, servers};
use common::log::Log;

/// Returns a client whose nodes fail during this range of seconds from now.
fn with_outage(seconds: std::ops::Range<u64>) -> Redlock {
    let began = Instant::now();
    let nodes = scripted_nodes(3, move |_, action| {
        match seconds.contains(&began.elapsed().as_secs()) {
            true => at_once(Err(Fault::Loading)),
            false => at_once(Ok(yes(action))),
        }
    });
    redlock(&nodes, Redlock::builder().ttl(ms(3_000)))
}

#[tokio::test(start_paused = true)]
async fn a_campaign_outlasts_an_outage_and_warns_once() {
    let (log, _guard) = Log::start();
    let election = with_outage(0..60).election("cron");
    assert!(
        timeout(ms(60_600), election.campaign())
            .await
            .unwrap()
            .unwrap()
            .is_leader()
    );
    assert_eq!(log.text().matches("campaign goes on").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn work_stops_within_term_and_restarts_in_next() {
    struct EndsInTime(quorlock::Leadership);
    impl Drop for EndsInTime {
        fn drop(&mut self) {
            assert!(self.0.is_leader());
        }
    }
    let (election, mut terms) = (with_outage(5..30).election("cron"), 0);
    let led = election.lead(|leadership| {
        terms += 1;
        async move {
            let _work = EndsInTime(leadership);
            sleep(ms(10_000)).await;
        }
    });
    led.await.unwrap();
    assert_eq!(terms, 2);
}

#[tokio::test(start_paused = true)]
async fn successor_leads_one_round_trip_after_resignation() {
    let servers = servers(5);
    let first = new_client(&servers).election("cron").campaign().await.unwrap();
    let (term, election) = (first.term(), new_client(&servers).election("cron"));
    let next = tokio::spawn(election.campaign());
    sleep(ms(5_000)).await;
    let _ = first.resign().await;
    assert!(
        timeout(ms(2 * ONE_WAY + 2), next)
            .await
            .unwrap()
            .unwrap()
            .unwrap()
            .term()
            > term
    );
}

#[tokio::test(start_paused = true)]
async fn the_work_of_a_leader_that_has_resigned_goes_on() {
    let election = new_client(&servers(3)).election("cron").ttl(ms(3_000));
    let mut terms = 0;
    let led = election.lead(|leadership| {
        terms += 1;
        async move {
            let _ = leadership.resign().await;
            sleep(ms(10_000)).await;
            "finished"
        }
    });
    assert_eq!(led.await.unwrap(), "finished");
    assert_eq!(terms, 1);
}

#[tokio::test(start_paused = true)]
async fn term_ignores_client_defaults_and_scope() {
    let defaults = Redlock::builder()
        .watchdog(false)
        .fencing(false)
        .max_hold(ms(1_000));
    let client = redlock(&servers(3), defaults);
    let (scope, election) = (client.scope(), client.election("cron"));
    let leadership = scope.enter(election.campaign()).await.unwrap();
    timeout(ms(100_000), scope.enter(election.campaign()))
        .await
        .unwrap_err();
    assert!(leadership.is_leader());
}

#[tokio::test(start_paused = true)]
async fn stop_resigns_even_if_leadership_was_moved() {
    let servers = servers(3);
    let client = new_client(&servers);
    let (election, mut kept) = (client.election("cron"), None);
    let led = election.lead_until(sleep(ms(1_000)), |leadership| {
        kept = Some(leadership);
        std::future::pending::<()>()
    });
    assert_eq!(led.await.unwrap(), None);
    assert_nothing_left(&client, &servers).await;
    assert!(!kept.unwrap().is_leader());
    assert!(matches!(election.campaign().await, Err(AcquireError::ShutDown)));
}

#[tokio::test(start_paused = true)]
async fn local_campaigns_back_off_in_outage() {
    let mut calls = 0;
    let nodes = scripted_nodes(1, move |_, _| {
        calls += 1;
        assert!(calls < 1_000, "a busy loop");
        at_once(Err(Fault::Loading))
    });
    let election = redlock(&nodes, Redlock::builder().ttl(ms(3_000))).election("cron");
    timeout(ms(60_000), async {
        tokio::join!(election.campaign(), election.campaign())
    })
    .await
    .unwrap_err();
}
