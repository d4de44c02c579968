//! What a user's project brings along: its key prefixes and its logger.

include!(concat!(env!("OUT_DIR"), "/development.rs"));

use std::collections::BTreeSet;
use std::sync::Mutex;

use quorlock::mock::Mock;
use quorlock::testbed::Testbed;

#[tokio::test]
async fn isolated_clients_lock_at_once_on_a_testbed() {
    let testbed = Testbed::start(3).await.unwrap();
    let first = isolated_client(testbed.urls()).await.unwrap();
    let second = isolated_client(testbed.urls()).await.unwrap();
    let lease = first.lock("job").await.unwrap();
    assert!(second.lock("job").await.unwrap().is_held() && lease.is_held());
}

/// The client ends with this runtime, so it sends no heartbeat after the cleanup.
#[tokio::main(flavor = "current_thread")]
async fn a_users_test(urls: Vec<String>) {
    let redlock = isolated_client(urls).await.unwrap();
    redlock.lock("job").run(async |_lease| ()).await.unwrap();
}

#[tokio::test]
async fn the_cleanup_deletes_only_the_keys_of_isolated_clients_needs_redis_cli() {
    let testbed = Testbed::start(1).await.unwrap();
    let url = testbed.nodes()[0].direct_url();
    let keys =
        async || BTreeSet::from_iter(common::ask::<Vec<String>>(&url, &[b"KEYS", b"*"]).await.unwrap());
    common::tell(&testbed.nodes()[0], &["SET", "test-data", "1"]).await;
    let before = keys().await;
    let urls = testbed.urls();
    tokio::task::spawn_blocking(|| a_users_test(urls)).await.unwrap();
    assert!(keys().await.len() > before.len());

    let mut page = include_str!("../../docs/reference/development.md").lines();
    let cleanup = page.find(|line| line.starts_with("redis-cli --scan")).unwrap();
    let cli = r#""$(command -v redis-cli || command -v valkey-cli)" -u "$0""#;
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", &cleanup.replace("redis-cli", cli), &url]);
    let output = shell.output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(keys().await, before);
}

struct Logger(Mutex<Vec<String>>);

impl log::Log for Logger {
    fn enabled(&self, _: &log::Metadata) -> bool {
        true
    }

    fn log(&self, record: &log::Record) {
        let line = record.args().to_string();
        self.0.lock().unwrap().push(line);
    }

    fn flush(&self) {}
}

/// This crate enables tracing's feature `log`, as `docs/reference/logging.md` advises, and installs no subscriber.
#[tokio::test(start_paused = true)]
async fn the_crate_log_hears_of_a_lost_lease() {
    static LOGGER: Logger = Logger(Mutex::new(Vec::new()));
    log::set_logger(&LOGGER).unwrap();
    log::set_max_level(log::LevelFilter::Warn);
    let mock = Mock::new();
    let redlock = mock.connect().await.unwrap();
    let lease = redlock.lock("logged-import").await.unwrap();
    mock.lose("logged-import");
    lease.lost().await;
    let lines = LOGGER.0.lock().unwrap().clone();
    assert!(
        lines
            .iter()
            .any(|line| line.contains("lease lost") && line.contains("logged-import")),
        "{lines:?}"
    );
}
