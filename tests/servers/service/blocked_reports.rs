//! A log subscriber and a metrics recorder that wait for the blocked program, as for its lock of stdout (L17).

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, OnceLock};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use common::{PATIENCE, eventually, unguarded};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use quorlock::testbed::Testbed;
use tracing::Level;
use tracing_subscriber::fmt::format::FmtSpan;

const TTL: Duration = Duration::from_secs(9);

static PROGRAM: OnceLock<ThreadId> = OnceLock::new();
static IS_LOCKED: AtomicBool = AtomicBool::new(false);
static LOG: Mutex<String> = Mutex::new(String::new());

/// The program's own thread passes, because the lock of stdout is re-entrant.
fn wait_for_program() {
    while IS_LOCKED.load(SeqCst) && PROGRAM.get() != Some(&thread::current().id()) {
        thread::sleep(Duration::from_millis(10));
    }
}

struct Blocking;

impl io::Write for Blocking {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        wait_for_program();
        LOG.lock().unwrap().push_str(&String::from_utf8_lossy(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Recorder for Blocking {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {
        wait_for_program();
    }

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        wait_for_program();
        Counter::noop()
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        wait_for_program();
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        wait_for_program();
        Histogram::noop()
    }
}

/// Passes the lines of fred and rustls on to the subscriber, as `tracing-subscriber` does by default.
struct ToTracing;

impl log::Log for ToTracing {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        tracing::debug!("{}", record.args());
    }

    fn flush(&self) {}
}

#[test]
fn a_blocked_subscriber_and_recorder_stop_neither_the_rescue_nor_the_timers() {
    block_the_reports(false);
}

#[test]
fn the_lines_of_another_crate_do_not_make_the_second_client_wait_for_the_subscriber() {
    block_the_reports(true);
}

fn block_the_reports(is_through_fred: bool) {
    if crate::own_process::has_passed_alone() {
        return;
    }
    log::set_logger(&ToTracing).unwrap();
    log::set_max_level(log::LevelFilter::Debug);
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(|| Blocking);
    subscriber
        .with_max_level(Level::TRACE)
        .with_span_events(FmtSpan::FULL)
        .init();
    metrics::set_global_recorder(Blocking).unwrap();
    PROGRAM.set(thread::current().id()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(async {
        let testbed = Testbed::start(3).await.unwrap();
        let builder = unguarded(testbed.urls()).ttl(TTL).node_budget(TTL / 3);
        let redlock = builder.through_fred(is_through_fred).connect().await.unwrap();
        let lease = redlock.lock("job").await.unwrap();
        let capped = redlock.lock("capped").max_hold(TTL * 9 / 10).await.unwrap();
        let token = capped.cancellation_token();

        IS_LOCKED.store(true, SeqCst);
        let began = Instant::now();
        while lease.renewals() < 3 || !token.is_cancelled() {
            assert!(lease.is_held() && began.elapsed() < TTL + PATIENCE, "{lease:?}");
            thread::sleep(Duration::from_millis(10));
        }
        drop(redlock.lock("other").ttl(TTL * 2 / 3).await.unwrap());

        IS_LOCKED.store(false, SeqCst);
        eventually("the line arrives, with its field", async || {
            LOG.lock()
                .unwrap()
                .contains(r#"takes over the leases resource="job""#)
        })
        .await;
    });
}
