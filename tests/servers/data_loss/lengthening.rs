//! A lease cannot get a TTL that outlasts the restart guard (E9).

use std::time::Duration;

use common::{PATIENCE, all_up, eventually};
use quorlock::testbed::Testbed;
use quorlock::{ConfigError, ExtendError};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn the_present_window_limits_a_longer_ttl() {
    let testbed = Testbed::start(3).await.unwrap();
    // The client's own window is longer than each stored one, and only lengthens its guard.
    let builder = common::builder().urls(testbed.urls()).guard_window(10 * MINUTE);
    let redlock = builder.connect_timeout(PATIENCE).connect().await.unwrap();
    all_up(&redlock).await;
    let store = async |window| {
        redlock.force_guard_window(window).await.unwrap();
        eventually("the client knows the window", async || {
            redlock.guard_window() == Some(window)
        })
        .await;
    };
    store(5 * MINUTE).await;
    let lease = redlock.lock("job").ttl(MINUTE).await.unwrap();

    store(2 * MINUTE).await;
    let error = lease.extend_with_ttl(3 * MINUTE).await.unwrap_err();
    assert!(
        matches!(error, ExtendError::Config(ConfigError::TtlBeyondSet { window, .. }) if window == 2 * MINUTE),
        "{error}"
    );
    for node in testbed.nodes() {
        let left = node.command(&["PTTL", "quorlock:job"]).await.unwrap();
        assert!(left.as_int().unwrap() <= 60_000, "{left:?}");
    }

    // This request is shortened to the window, which forbids a detach until the lease has the whole TTL.
    let shortened = redlock.lock("long").ttl(3 * MINUTE).await.unwrap();
    store(4 * MINUTE).await;
    for lease in [lease, shortened] {
        assert!(lease.extend_with_ttl(3 * MINUTE).await.unwrap() > 2 * MINUTE);
        assert_eq!(lease.try_detach().unwrap().unwrap().ttl(), 3 * MINUTE);
    }
}
