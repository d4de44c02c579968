//! Watchers and notes on the mock, whose nodes fail and whose clock is paused.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use quorlock::{AcquireError, ConfigError, ExtendError, MAX_HEAD_START, Redlock, WaitError, WaitOutcome};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::mock::seeded_mock;
use crate::node_model::Resp;

const SECOND: Duration = Duration::from_secs(1);

async fn watch(redlock: &Redlock) -> JoinHandle<Result<WaitOutcome, WaitError>> {
    let watcher = tokio::spawn(redlock.lock("job").forever().wait_for_release());
    sleep(SECOND).await;
    assert!(!watcher.is_finished());
    watcher
}

#[tokio::test(start_paused = true)]
async fn watcher_names_the_next_holder() {
    let mock = seeded_mock();
    let (redlock, other) = (mock.connect().await.unwrap(), mock.connect().await.unwrap());
    let first = other.lock("job").await.unwrap();
    let next = tokio::spawn(redlock.lock("job").forever().acquire());
    let watcher = watch(&redlock).await;
    sleep(100 * SECOND).await;
    assert!(!watcher.is_finished(), "a renewal is no release");
    drop(first);
    let outcome = watcher.await.unwrap().unwrap();
    assert!(matches!(outcome, WaitOutcome::NewHolder { holder: Some(holder), .. } if holder.is_this_client));
    assert!(next.await.unwrap().unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn watcher_waits_for_present_readers_only() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let reader = redlock.lock("job").shared();
    let (one, two) = (reader.clone().await.unwrap(), reader.clone().await.unwrap());
    let watcher = watch(&redlock).await;
    let _later = reader.await.unwrap();
    drop(one);
    sleep(SECOND).await;
    assert!(!watcher.is_finished());
    let released = Instant::now();
    drop(two);
    assert!(matches!(
        watcher.await.unwrap(),
        Ok(WaitOutcome::NewHolder { .. })
    ));
    assert!(released.elapsed() < SECOND / 10);
}

#[tokio::test(start_paused = true)]
async fn watcher_waits_out_minimum_hold_and_other_library() {
    let mock = seeded_mock();
    let (redlock, began) = (mock.connect().await.unwrap(), Instant::now());
    let lease = redlock.lock("job").min_hold(5 * SECOND).await.unwrap();
    let watcher = watch(&redlock).await;
    drop(lease);
    assert_eq!(watcher.await.unwrap().unwrap(), WaitOutcome::Free);
    assert_eq!(began.elapsed().as_millis() / 100, 50);

    let on_all = |words: &[&[u8]]| mock.nodes().iter().for_each(|node| drop(node.command(words)));
    on_all(&[b"SET", b"quorlock:job", b"another library"]);
    let watcher = watch(&redlock).await;
    on_all(&[b"DEL", b"quorlock:job"]);
    assert_eq!(watcher.await.unwrap().unwrap(), WaitOutcome::Free);
}

/// Another library does not announce its release, although its value may look like an owner token.
#[tokio::test(start_paused = true)]
async fn watcher_polls_behind_a_foreign_uuid() {
    let version_4 = "5f0c2a9e-3b1d-4c6e-9a47-8d2f1e6b7c30";
    let version_7 = "01a22951-9b43-738f-a88b-4954003a191e";
    for value in [version_4, version_7] {
        let mock = seeded_mock();
        let redlock = mock.connect().await.unwrap();
        let on_all = |words: &[&[u8]]| mock.nodes().iter().for_each(|node| drop(node.command(words)));
        on_all(&[b"SET", b"quorlock:job", value.as_bytes(), b"PX", b"60000"]);
        let watcher = watch(&redlock).await;
        on_all(&[b"DEL", b"quorlock:job"]);
        let released = Instant::now();
        assert_eq!(watcher.await.unwrap().unwrap(), WaitOutcome::Free);
        assert!(released.elapsed() < SECOND, "{value}: {:?}", released.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn outage_and_data_loss_are_no_release() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let _lease = redlock.lock("job").watchdog(false).await.unwrap();
    let within = |limit| redlock.lock("job").within(limit).wait_for_release();
    let began = Instant::now();
    assert!(within(SECOND).await.unwrap_err().is_held());
    assert_eq!(began.elapsed(), SECOND);

    mock.flush_all();
    let error = within(SECOND).await.unwrap_err();
    assert!(
        matches!(error, WaitError::NoQuorum { .. }) && error.to_string().contains("restart"),
        "{error}"
    );
    assert_eq!(watch(&redlock).await.await.unwrap().unwrap(), WaitOutcome::Free);
    assert!(began.elapsed() > 30 * SECOND, "the lost lease has run out");

    mock.stop_all();
    let stopped = Instant::now();
    assert!(
        matches!(within(Duration::ZERO).await, Err(WaitError::NoQuorum { faults, .. }) if faults.len() == 3)
    );
    assert!(matches!(
        watch(&redlock).await.await.unwrap(),
        Err(WaitError::NoQuorum { .. })
    ));
    assert_eq!(stopped.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn other_key_on_an_emptied_node_is_no_release() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let lease = redlock.lock("job").watchdog(false).await.unwrap();
    sleep(SECOND).await;
    let nodes = mock.nodes();
    nodes[0].command(&[b"DEL", b"quorlock:job"]);
    nodes[1].flush();
    nodes[1].command(&[b"SET", b"quorlock:job", b"another library"]);
    let outcome = redlock.lock("job").within(SECOND).wait_for_release().await;
    assert!(lease.is_held());
    assert!(matches!(outcome, Err(WaitError::NoQuorum { .. })), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_a_watcher() {
    let mock = seeded_mock();
    let (redlock, _rival) = (mock.connect().await.unwrap(), mock.hold("job"));
    let watcher = watch(&redlock).await;
    redlock.shutdown_within(Duration::MAX).await;
    assert!(matches!(watcher.await.unwrap(), Err(WaitError::ShutDown)));
}

#[tokio::test(start_paused = true)]
async fn note_follows_its_lease_to_repaired_nodes() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let lease = redlock.lock("job").note("job 7").await.unwrap();
    for node in mock.nodes() {
        node.flush();
        sleep(60 * SECOND).await;
    }
    assert!(lease.is_held());
    assert_eq!(
        redlock.inspect("job").await.unwrap().note.as_deref(),
        Some("job 7")
    );
}

#[tokio::test(start_paused = true)]
async fn too_many_notes_fail_no_permit() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let mut permits = Vec::new();
    for _ in 0..70 {
        permits.push(
            redlock
                .semaphore("job", 70)
                .note("x".repeat(1_024))
                .await
                .unwrap(),
        );
    }
    let lock = redlock.inspect("job").await.unwrap();
    let with_note = lock.sharers.iter().filter(|sharer| sharer.note.is_some());
    assert_eq!(
        (lock.sharers.len(), with_note.count()),
        (70, 65_536 / (40 + 1_024))
    );
}

#[tokio::test(start_paused = true)]
async fn head_start_has_a_limit() {
    let redlock = seeded_mock().connect().await.unwrap();
    let error = redlock.lock("job").head_start(Duration::MAX).await.unwrap_err();
    assert!(
        matches!(error, AcquireError::Config(ConfigError::HeadStart { .. })),
        "{error}"
    );
    assert!(redlock.lock("job").head_start(MAX_HEAD_START).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn watcher_finds_an_unannounced_release() {
    let mock = seeded_mock();
    let builder = mock.builder().guard_window(3_600 * SECOND);
    let redlock = builder.ttl(3_600 * SECOND).connect().await.unwrap();
    let _handle = redlock.lock("job").await.unwrap().try_detach().unwrap().unwrap();
    let (watcher, began) = (watch(&redlock).await, Instant::now());
    for node in mock.nodes() {
        node.command(&[b"DEL", b"quorlock:job"]);
    }
    assert_eq!(watcher.await.unwrap().unwrap(), WaitOutcome::Free);
    assert!(began.elapsed() <= 16 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn note_of_a_detached_lease_has_the_latest_ttl() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let scope = redlock.scope();
    let lease = scope.lock("job").ttl(SECOND).note("job 7").await.unwrap();
    drop(scope.lock("job").ttl(30 * SECOND).await.unwrap());
    lease.try_detach().unwrap().unwrap();
    sleep(20 * SECOND).await;
    assert_eq!(
        redlock.inspect("job").await.unwrap().note.as_deref(),
        Some("job 7")
    );
}

/// The process may detach the lease and exit before any other task runs.
#[tokio::test(start_paused = true)]
async fn lengthening_returns_once_a_quorum_keeps_the_note_for_the_new_ttl() {
    let mock = seeded_mock();
    let scope = mock.connect().await.unwrap().scope();
    let has_lasting_note = |name: &str| {
        let key = format!("quorlock:{name}#notes#views");
        let lives = mock.nodes().map(|node| node.command(&[b"PTTL", key.as_bytes()]));
        let lasting = lives
            .iter()
            .filter(|life| matches!(life, Resp::Integer(20_000..)));
        lasting.count() >= 2
    };
    let request = |name| scope.lock(name).ttl(SECOND).note("job 7");

    let lease = request("one").await.unwrap();
    assert!(!has_lasting_note("one"));
    lease.extend_with_ttl(20 * SECOND).await.unwrap();
    assert!(has_lasting_note("one"));

    let _outer = request("nested").await.unwrap();
    let _inner = request("nested").ttl(20 * SECOND).await.unwrap();
    assert!(has_lasting_note("nested"));

    let several = scope.lock_all(["a", "b"]).ttl(SECOND).note("job 7");
    let several = several.await.unwrap();
    mock.nodes()[0].stop();
    several.extend_with_ttl(20 * SECOND).await.unwrap();
    assert!(has_lasting_note("a") && has_lasting_note("b"));
}

#[tokio::test(start_paused = true)]
async fn lengthening_fails_if_the_lease_ends_while_its_note_is_stored() {
    let redlock = seeded_mock().connect().await.unwrap();
    let lease = redlock.lock("job").ttl(SECOND).note("job 7").await.unwrap();
    let handle = lease.handle();
    let mut lengthening = pin!(handle.extend_with_ttl(20 * SECOND));
    let confirmed = poll_fn(|cx| {
        assert!(lengthening.as_mut().poll(cx).is_pending());
        if handle.ttl() == SECOND {
            return Poll::Pending;
        }
        Poll::Ready(())
    });
    confirmed.await;
    drop(lease);
    let outcome = lengthening.await;
    assert!(matches!(outcome, Err(ExtendError::Released)), "{outcome:?}");
}
