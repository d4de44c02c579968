//! Spikes: a worker's client gets far more calls at once than it can serve, while its other tasks hold and ask for their locks.

use std::time::Duration;

use quorlock::Redlock;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::task::JoinSet;

use super::task::Task;
use super::worker::TTL;
use common::postgres;

/// Early enough for a short trial.
pub(crate) const FIRST_AFTER: Duration = Duration::from_secs(3);
/// Long enough that most faults still meet processes with time for their locks.
pub(crate) const PERIOD: Duration = Duration::from_secs(15);
/// Keeps the metrics of spikes apart from those of the other locks.
pub(crate) const LABEL: &str = "spike";
/// More than a client serves within the calls' time limit.
const CALLS: usize = if cfg!(debug_assertions) { 3_000 } else { 30_000 };

const BEGIN: &str = "INSERT INTO spikes DEFAULT VALUES RETURNING id";
const RECORD: &str = "INSERT INTO spike_calls SELECT $1, $2, unnest($3::TEXT[])";

/// The outcomes of one call, by their names in the metrics.
struct Outcomes {
    acquire: &'static str,
    release: Option<&'static str>,
}

/// Makes a spike for each line of the input.
pub(crate) async fn serve_until_input_ends(task: &Task, redlock: &Redlock) {
    let mut orders = BufReader::new(stdin()).lines();
    while orders.next_line().await.unwrap().is_some() {
        spike(task, redlock).await;
    }
}

async fn spike(task: &Task, redlock: &Redlock) {
    let history = postgres::connect(&task.database.parse().unwrap()).await;
    let id: i64 = history.query_one(BEGIN, &[]).await.unwrap().get(0);
    let names = (0..CALLS).map(|number| format!("spike:{id}:{number}"));
    let calls: JoinSet<_> = names.map(|name| call(redlock.clone(), name)).collect();
    let ended = calls.join_all().await;

    let worker = task.number as i64;
    let acquires: Vec<_> = ended.iter().map(|call| call.acquire).collect();
    let releases: Vec<_> = ended.iter().filter_map(|call| call.release).collect();
    for (operation, outcomes) in [("acquire", acquires), ("release", releases)] {
        history
            .execute(RECORD, &[&worker, &operation, &outcomes])
            .await
            .unwrap();
    }
}

async fn call(redlock: Redlock, name: String) -> Outcomes {
    match redlock.lock(name).label(LABEL).within(TTL / 2).acquire().await {
        Ok(lease) => Outcomes {
            acquire: "acquired",
            release: Some(lease.release().await.kind()),
        },
        Err(error) => Outcomes {
            acquire: error.kind(),
            release: None,
        },
    }
}
