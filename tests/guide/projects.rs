//! What a user's project brings along: its key prefixes and its logger.

include!(concat!(env!("OUT_DIR"), "/development.rs"));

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
