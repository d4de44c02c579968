//! Calls as people write them.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use common::log::Log;
use quorlock::mock::Mock;
use quorlock::testbed::Testbed;
use quorlock::{LeaseHandle, Redlock, RunError};
use tokio::time::{Instant, sleep};

const GRACE: Duration = Duration::from_secs(5);

#[tokio::test(start_paused = true)]
async fn helper_passes_its_async_closure_on() {
    async fn locked<T>(redlock: &Redlock, work: impl AsyncFnOnce(LeaseHandle) -> T) -> Result<T, RunError> {
        redlock.lock("job").run_with(work).await
    }
    let redlock = Mock::new().connect().await.unwrap();
    let handler = tokio::spawn(async move {
        let mut names = Vec::new();
        locked(&redlock, async |lease| names.push(lease.resource().to_owned()))
            .await
            .unwrap();
        redlock.lock_all(["a"]).run_with(async |_| names).await.unwrap()
    });
    assert_eq!(handler.await.unwrap(), ["job"]);
}

#[tokio::test(start_paused = true)]
async fn leader_keeps_its_state_from_term_to_term() {
    let mock = Mock::new();
    let election = mock.connect().await.unwrap().election("cron");
    let mut terms = Vec::new();
    let led = election.lead_with(async |leadership| {
        terms.push(leadership.term());
        if terms.len() == 1 {
            mock.lose("cron");
            pending::<()>().await;
        }
    });
    led.await.unwrap();
    assert!(terms.len() == 2 && terms[0] < terms[1]);
    let pool = Arc::new(String::from("pool"));
    let spawned = tokio::spawn(election.lead_with(async move |_| pool.len()));
    assert_eq!(spawned.await.unwrap().unwrap(), 4);
}

#[tokio::test(start_paused = true)]
async fn grace_period_lies_between_the_token_and_the_drop() {
    for (returns, nodes_come_back) in [(false, false), (true, false), (false, true), (true, true)] {
        let mock = Mock::new();
        let redlock = mock.connect().await.unwrap();
        let mut told = None;
        let outcome = redlock.lock("job").grace_period(GRACE).run(async |lease| {
            let token = lease.cancellation_token();
            sleep(20 * GRACE).await;
            assert!(!token.is_cancelled());
            mock.stop_all();
            token.cancelled().await;
            assert!(lease.remaining() > GRACE);
            if nodes_come_back {
                mock.start_all();
            }
            let began = Instant::now();
            while !returns || began.elapsed() < GRACE / 2 {
                sleep(GRACE / 100).await;
                assert!(lease.is_held());
                told = Some(began.elapsed());
            }
        });
        let error = outcome.await.unwrap_err();
        assert_eq!((error.kind(), error.is_retryable()), ("lost", false));
        let expected = if returns { GRACE / 2 } else { GRACE };
        assert!(told.unwrap().abs_diff(expected) <= GRACE / 50, "{told:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lock_that_is_gone_leaves_no_grace_period() {
    let mock = Mock::new();
    let request = mock.connect().await.unwrap().lock("job").grace_period(GRACE);
    let outcome = request.clone().run(async |lease| {
        mock.lose("job");
        lease.lost().await;
        sleep(GRACE / 1_000).await;
        panic!("the work runs without its lock");
    });
    assert_eq!(outcome.await.unwrap_err().kind(), "lost");
    for too_short in [request.clone().ttl(GRACE), request.max_hold(GRACE)] {
        let error = too_short.run(async |_| ()).await.unwrap_err();
        assert_eq!((error.kind(), error.is_retryable()), ("config", false));
    }
}

#[tokio::test(start_paused = true)]
async fn wait_without_effect_is_logged_once() {
    let (log, _guard) = Log::start();
    let redlock = Mock::new().builder().within(GRACE).connect().await.unwrap();
    for _ in 0..3 {
        redlock.lock("job").run_unless_held(async |_| ()).await.unwrap();
        redlock
            .lock("job")
            .within(GRACE)
            .run_unless_held(async |_| ())
            .await
            .unwrap();
    }
    assert_eq!(log.lines("WARN", "have no effect"), 1);
}

#[tokio::test(start_paused = true)]
async fn mock_follows_the_prefix_of_a_client() {
    let mock = Mock::new();
    let earlier = mock.hold("a");
    let redlock = mock.builder().key_prefix("shop:").connect().await.unwrap();
    for (name, rival) in [("a", earlier), ("b", mock.hold("b"))] {
        assert!(redlock.lock(name).await.unwrap_err().is_held());
        drop(rival);
        let lease = redlock.lock(name).await.unwrap();
        assert!(mock.is_held(name) && !mock.clone().key_prefix("other:").is_held(name));
        mock.lose(name);
        lease.lost().await;
        assert!(lease.cancellation_token().is_cancelled());
    }
}

#[tokio::test]
async fn url_takes_a_list() {
    let testbed = Testbed::builder().nodes(3).password("a,b").start().await.unwrap();
    for separator in [",", ", ", " "] {
        let redlock = Redlock::builder()
            .url(testbed.urls().join(separator))
            .connect_timeout(common::PATIENCE)
            .connect()
            .await
            .unwrap();
        assert_eq!(redlock.nodes().len(), 3);
    }
}
