//! The sentinels' password from a file.

use common::{PATIENCE, eventually, tell};
use quorlock::testbed::{SERVICE_NAME, Testbed};
use quorlock::{ConfigError, ConnectError, CredentialsProvider, NodeConfig, Redlock, ReleaseOutcome};

#[tokio::test]
async fn sentinel_password_file_is_read_for_each_connection() {
    let builder = Testbed::builder().nodes(1).sentinels(1).password("master");
    let testbed = builder.start().await.unwrap();
    let sentinel = &testbed.sentinels()[0];
    let file = testbed.folder().join("password");
    let rotate = async |password: &str| {
        std::fs::write(&file, format!("{password}\n")).unwrap();
        let rule = format!(">{password}");
        tell(
            sentinel,
            &["ACL", "SETUSER", "app", "on", "resetpass", &rule, "+@all"],
        )
        .await;
        tell(sentinel, &["CLIENT", "KILL", "USER", "app"]).await;
    };
    rotate("first").await;
    let url = format!(
        "redis-sentinel://:master@{}?sentinelServiceName={SERVICE_NAME}&sentinelUsername=app",
        sentinel.addr()
    );
    let node = NodeConfig::from_url(&url).unwrap();
    let node = node.with_sentinel_credentials(CredentialsProvider::file(&file));
    let builder = common::builder().node(node).connect_timeout(PATIENCE);
    let redlock = builder.connect().await.unwrap();

    rotate("second").await;
    eventually("the client has logged in again", async || {
        let clients = tell(sentinel, &["CLIENT", "LIST"]).await;
        clients.as_str().unwrap().contains(" user=app ")
    })
    .await;
    let lease = redlock.lock("job").within(PATIENCE).acquire().await.unwrap();
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

/// As for the master's user name, only connecting can tell that no provider follows.
#[tokio::test]
async fn sentinel_user_needs_a_password() {
    let url = "redis-sentinel://127.0.0.1:1?sentinelServiceName=m&sentinelUsername=u";
    let error = Redlock::connect([url]).await.unwrap_err();
    assert!(
        matches!(error, ConnectError::Config(ConfigError::Url { .. })),
        "{error:?}"
    );
    assert!(error.to_string().contains("needs sentinelPassword"), "{error}");
}
