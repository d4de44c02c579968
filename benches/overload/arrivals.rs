//! The two ways in which calls arrive: each after the one before, or by the clock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::Client;
use crate::common::Outcome;
use crate::common::memory::anonymous_kib;
use crate::measurement::Setting;

const CAPACITY_TASKS: usize = 256;
const CAPACITY_TIME: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_millis(2);
const SAMPLE_TIME: Duration = Duration::from_millis(100);

/// Returns the locks a second of tasks that ask again as soon as they are done.
pub(crate) async fn capacity(client: &Arc<Client>, setting: &Setting) -> Outcome<f64> {
    let began = Instant::now();
    let end = began + setting.time(CAPACITY_TIME);
    let tasks: JoinSet<_> = (0..CAPACITY_TASKS)
        .map(|_| call_until(client.clone(), end))
        .collect();
    let completed: Result<u64, _> = tasks.join_all().await.into_iter().sum();
    Ok(completed? as f64 / began.elapsed().as_secs_f64())
}

async fn call_until(client: Arc<Client>, end: Instant) -> Result<u64, &'static str> {
    let mut completed = 0;
    while Instant::now() < end {
        client.lock_and_release().await?;
        completed += 1;
    }
    Ok(completed)
}

/// A short stretch of time: the locks that were completed in it, and the state at its end.
#[derive(Serialize, Deserialize)]
pub(crate) struct Sample {
    seconds: f64,
    completed: u64,
    pub(crate) unfinished: u64,
    pub(crate) memory_kib: f64,
}

/// Starts `rate` calls a second, whether the client keeps up or not. Must run outside the runtime's workers, where a backlog of
/// tasks cannot delay the arrivals.
pub(crate) async fn offer(client: &Arc<Client>, rate: f64, time: Duration) -> Outcome<Vec<Sample>> {
    let began = Instant::now();
    let mut started = 0;
    let mut samples = Vec::new();
    while began.elapsed() < time {
        let sample_began = Instant::now();
        let completed_before = client.completed();
        while sample_began.elapsed() < SAMPLE_TIME && began.elapsed() < time {
            sleep(TICK).await;
            let due = (rate * began.elapsed().as_secs_f64()) as u64;
            (started..due).for_each(|_| client.start_call());
            started = due;
        }
        samples.push(Sample {
            seconds: sample_began.elapsed().as_secs_f64(),
            completed: client.completed() - completed_before,
            unfinished: client.unfinished(),
            memory_kib: anonymous_kib()?,
        });
    }
    Ok(samples)
}

/// Returns the completed locks a second. NaN without samples.
pub(crate) fn completion_rate<'a>(samples: impl IntoIterator<Item = &'a Sample>) -> f64 {
    let mut completed = 0;
    let mut seconds = 0.0;
    for sample in samples {
        completed += sample.completed;
        seconds += sample.seconds;
    }
    completed as f64 / seconds
}
