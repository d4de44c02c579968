//! Awaits a list of futures, with little code for each caller.

use futures_util::future::{self, BoxFuture, FutureExt};

/// As [`future::join_all`], which brings a `FuturesOrdered` for each type of future. Here all callers share one, at the price of an
/// allocation for each future. If the join is cancelled, the outputs so far are dropped after the unfinished futures.
pub(crate) fn join_all<F>(futures: impl IntoIterator<Item = F>) -> impl Future<Output = Vec<F::Output>>
where
    F: Future<Output: Send> + Send,
{
    // Not left to the first poll, because making a future may already send its request.
    join_list(Vec::from_iter(futures))
}

async fn join_list<F: Future<Output: Send> + Send>(futures: Vec<F>) -> Vec<F::Output> {
    let mut outputs = Vec::new();
    outputs.resize_with(futures.len(), || None);
    let mut boxed: Vec<BoxFuture<'_, ()>> = Vec::with_capacity(futures.len());
    for (future, slot) in futures.into_iter().zip(&mut outputs) {
        boxed.push(future.map(|output| *slot = Some(output)).boxed());
    }
    join_boxed(boxed).await;
    let mut joined = Vec::with_capacity(outputs.len());
    for output in outputs {
        joined.extend(output);
    }
    joined
}

#[inline(never)]
fn join_boxed(futures: Vec<BoxFuture<'_, ()>>) -> BoxFuture<'_, Vec<()>> {
    Box::pin(future::join_all(futures))
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Mutex;
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::*;

    type Events = Mutex<Vec<(&'static str, u64)>>;

    struct Recorder<'a>(&'a Events, u64);

    impl Recorder<'_> {
        fn record(&self, event: &'static str) {
            self.0.lock().unwrap().push((event, self.1));
        }
    }

    impl Drop for Recorder<'_> {
        fn drop(&mut self) {
            self.record("dropped");
        }
    }

    /// Returns futures that end one second apart, the last one first.
    fn recorded(count: u64, events: &Events) -> impl Iterator<Item = impl Future<Output = u64> + Send> {
        (0..count).map(move |number| {
            let recorder = Recorder(events, number);
            recorder.record("made");
            let mut timer = Box::pin(sleep(Duration::from_secs(count - number)));
            poll_fn(move |cx| {
                recorder.record("polled");
                timer.poll_unpin(cx).map(|()| number)
            })
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_list_is_polled_and_dropped_as_by_the_futures_crate() {
        for count in [0, 1, 5, 30, 31, 100] {
            for limit in [Duration::from_millis(2_500), Duration::from_secs(200)] {
                let ours = Events::default();
                let joined = join_all(recorded(count, &ours));
                assert_eq!(ours.lock().unwrap().len() as u64, count);
                let outputs = timeout(limit, joined).await;

                let theirs = Events::default();
                assert_eq!(
                    outputs,
                    timeout(limit, future::join_all(recorded(count, &theirs))).await
                );
                assert_eq!(*ours.lock().unwrap(), *theirs.lock().unwrap());
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_list_polls_only_the_futures_that_are_woken() {
        let events = Events::default();
        join_all(recorded(1_000, &events)).await;
        let events = events.into_inner().unwrap();
        assert_eq!(
            events.iter().filter(|(event, _)| *event == "polled").count(),
            2_000
        );
    }
}
