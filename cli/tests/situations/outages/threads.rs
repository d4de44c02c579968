//! Keeps situations from slowing each other, and notices when the machine slows them.

use std::pin::pin;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

const TICK: Duration = Duration::from_millis(100);

/// Runs `main` in a runtime of its own, whose tasks end with `main`.
pub(super) async fn on_own_thread<T: Send + 'static>(main: impl AsyncFnOnce() -> T + Send + 'static) -> T {
    let run = || {
        Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
            .block_on(main())
    };
    spawn_blocking(run).await.unwrap()
}

/// Also returns the longest time for which this thread stood still meanwhile.
pub(super) async fn with_longest_stall<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let mut work = pin!(work);
    let mut longest = Duration::ZERO;
    loop {
        let due = Instant::now() + TICK;
        let output = timeout(TICK, &mut work).await;
        longest = longest.max(due.elapsed());
        if let Ok(output) = output {
            return (output, longest);
        }
    }
}
