//! Values that are dropped while their thread exits. A panic there aborts the process.

use std::any::Any;
use std::cell::RefCell;
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Waker};
use std::time::Duration;
use std::{io, thread};

use common::{eventually, unguarded};
use metrics_exporter_prometheus::PrometheusBuilder;
use quorlock::Redlock;
use quorlock::mock::Mock;
use quorlock::testbed::Testbed;
use tokio::runtime::{Handle, Runtime};
use tokio::time::timeout;
use tracing::Level;
use tracing_subscriber::fmt::format::FmtSpan;

type Values = Vec<Box<dyn Any>>;

const MOMENT: Duration = Duration::from_millis(50);
const LONG_TTL: Duration = Duration::from_secs(600);

static DROPS_LOGGED: AtomicUsize = AtomicUsize::new(0);

struct Counter;

impl io::Write for Counter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let is_drop = String::from_utf8_lossy(line).contains("lease dropped");
        DROPS_LOGGED.fetch_add(is_drop.into(), SeqCst);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Drops the values after the thread-locals of the subscriber and the recorder, and before or after tokio's.
fn drop_at_exit(outlives_tokio: bool, make: impl FnOnce() -> Values + Send + 'static) {
    thread_local!(static KEPT: RefCell<Values> = const { RefCell::new(Vec::new()) });
    let keep = move || {
        // Thread-local values are destroyed in the reverse order of their first use.
        if !outlives_tokio {
            assert!(Handle::try_current().is_err());
        }
        KEPT.with_borrow_mut(|kept| *kept = make());
    };
    thread::spawn(keep).join().unwrap();
}

fn begun(future: impl Future + 'static) -> Box<dyn Any> {
    let mut future = Box::pin(future);
    let _ = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    Box::new(future)
}

async fn waiting(future: impl Future + 'static) -> Box<dyn Any> {
    let mut future = Box::pin(future);
    assert!(timeout(MOMENT, &mut future).await.is_err());
    Box::new(future)
}

async fn async_values(redlock: Redlock) -> Values {
    let lock = |name| redlock.lock(name).ttl(LONG_TTL).label("kept");
    let (lease, scope) = (lock("lease").await.unwrap(), redlock.scope());
    let (handle, extended) = (lease.handle(), lease.handle());
    let expired = lock("expired").ttl(20 * MOMENT).node_budget(10 * MOMENT);
    let expired = expired.watchdog(false).await.unwrap();
    tokio::time::sleep(20 * MOMENT).await;
    let caller = tracing::info_span!("caller").entered();
    vec![
        waiting(lock("held").forever().acquire()).await,
        waiting(redlock.lock_all(["free", "held"]).forever().acquire()).await,
        waiting(lock("run").run(|_| pending::<()>())).await,
        waiting(redlock.election("lead").lead(|_| pending::<()>())).await,
        begun(lock("attempt").acquire()),
        begun(lock("release").await.unwrap().release()),
        begun(redlock.lock_all(["c", "d"]).await.unwrap().release()),
        begun(async move { extended.extend().await }),
        Box::new(lock("unpolled").await.unwrap().release()),
        Box::new(redlock.lock_all(["a", "b"]).ttl(LONG_TTL).await.unwrap()),
        Box::new(redlock.semaphore("permit", 2).await.unwrap()),
        Box::new(redlock.election("leader").campaign().await.unwrap()),
        Box::new(scope.lock("nested").await.unwrap()),
        Box::new(scope.lock("nested").await.unwrap()),
        Box::new((expired, lease, handle, scope, redlock.clone(), caller.exit().id())),
    ]
}

#[test]
fn no_destructor_panics_while_its_thread_exits() {
    if crate::own_process::has_passed_alone() {
        return;
    }
    let subscriber = tracing_subscriber::fmt().with_max_level(Level::TRACE);
    subscriber
        .with_span_events(FmtSpan::FULL)
        .with_writer(|| Counter)
        .init();
    PrometheusBuilder::new().install_recorder().unwrap();
    let runtime = Runtime::new().unwrap();
    let testbed = runtime.block_on(Testbed::start(1)).unwrap();
    let connect = || runtime.block_on(unguarded(testbed.urls()).connect()).unwrap();
    let observer = connect();
    for outlives_tokio in [true, false] {
        let held = runtime.block_on(observer.lock("held").acquire()).unwrap();
        let (handle, redlock, builder) = (runtime.handle().clone(), connect(), unguarded(testbed.urls()));
        DROPS_LOGGED.store(0, SeqCst);
        drop_at_exit(outlives_tokio, move || {
            let mut values = handle.block_on(async_values(redlock));
            let blocking = builder.connect_blocking().unwrap();
            values.push(Box::new(blocking.lock("blocking").acquire().unwrap()));
            values.push(Box::new(blocking.lock_all(["e", "f"]).acquire().unwrap()));
            values.push(Box::new(blocking));
            values
        });
        runtime.block_on(async {
            eventually("the drops are logged", async || DROPS_LOGGED.load(SeqCst) > 0).await;
            let has_no_waiter = async || observer.inspect("held").await.unwrap().waiters.is_empty();
            eventually("the waiters have left", has_no_waiter).await;
            let _ = held.release().await;
            // A term outlives its leader, and is no lock.
            let terms = ["DEL", "quorlock:lead#term", "quorlock:leader#term"];
            testbed.nodes()[0].command(&terms).await.unwrap();
            eventually("all are released", async || {
                common::keys(&testbed.nodes()[0]).await == 0
            })
            .await;
        });

        let (handle, mock) = (runtime.handle().clone(), Mock::new());
        let same = mock.clone();
        drop_at_exit(outlives_tokio, move || {
            let lease = handle.block_on(async { same.connect().await.unwrap().lock("job").await.unwrap() });
            vec![Box::new(same.hold("rival")), Box::new(lease)]
        });
        let is_free = async || !mock.is_held("rival") && !mock.is_held("job");
        runtime.block_on(eventually("the mock's locks are released", is_free));

        let builder = unguarded(testbed.urls());
        drop_at_exit(outlives_tokio, move || {
            let ended = Runtime::new().unwrap();
            let redlock = ended.block_on(builder.connect()).unwrap();
            let request = redlock.lock("orphan").ttl(20 * MOMENT).node_budget(10 * MOMENT);
            vec![Box::new(ended.block_on(request.acquire()).unwrap())]
        });
    }
}
