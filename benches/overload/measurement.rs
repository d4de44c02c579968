//! Runs each measurement in a process of its own, so that neither a collapse nor its memory can spoil the next.

use std::env;
use std::process::Stdio;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::time::timeout;

use crate::common::Outcome;
use crate::common::report::Report;
use crate::common::stats::median;

/// The variable that holds a child's setting and measurement.
pub(crate) const ORDER: &str = "QUORLOCK_BENCH_MEASUREMENT";
/// On shared cores, single rounds can differ by half.
const CAPACITY_ROUNDS: usize = 3;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Library {
    Quorlock,
    Rslock,
}

/// What the measurements on one set of nodes and one kind of runtime share.
#[derive(Serialize, Deserialize)]
pub(crate) struct Setting {
    pub(crate) urls: Vec<String>,
    /// One stands for the `current_thread` runtime.
    pub(crate) workers: usize,
    pub(crate) quick: bool,
}

impl Setting {
    pub(crate) fn new(urls: Vec<String>, workers: usize, quick: bool) -> Setting {
        Setting { urls, workers, quick }
    }

    /// Returns the median capacity.
    pub(crate) async fn capacity(&self, report: &mut Report) -> Option<f64> {
        let mut rates = Vec::new();
        for _ in 0..CAPACITY_ROUNDS {
            rates.push(Measurement::Capacity.run::<f64>(self, report).await?);
        }
        eprintln!("capacities: {rates:.0?}");
        Some(median(rates))
    }

    /// Shortens a time in a quick run.
    pub(crate) fn time(&self, full: Duration) -> Duration {
        if self.quick { full / 25 } else { full }
    }

    pub(crate) fn name(&self) -> String {
        let counted = |count, noun| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        format!(
            "{}, {}",
            counted(self.urls.len(), "node"),
            counted(self.workers, "worker")
        )
    }
}

/// Calls arrive at `load` times quorlock's `capacity`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Spike {
    pub(crate) library: Library,
    pub(crate) capacity: f64,
    pub(crate) load: f64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Measurement {
    Capacity,
    Spike(Spike),
}

impl Measurement {
    /// Returns the figures of a child process. If the child fails or hangs, the report says so.
    pub(crate) async fn run<T: DeserializeOwned>(self, setting: &Setting, report: &mut Report) -> Option<T> {
        let label = format!("{}: {self:?}", setting.name());
        eprintln!("{label}");
        let figures = self.ask_child(setting).await;
        figures
            .inspect_err(|error| report.failed(format!("{label}: {error}")))
            .ok()
    }

    async fn ask_child<T: DeserializeOwned>(self, setting: &Setting) -> Outcome<T> {
        let child = Command::new(env::current_exe()?)
            .env(ORDER, serde_json::to_string(&(setting, self))?)
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let limit = self.time_limit();
        let ended = timeout(limit, child.wait_with_output()).await;
        let output = ended.map_err(|_| format!("no result within {limit:?}"))??;
        if !output.status.success() {
            return Err(format!("the client ended with {}", output.status).into());
        }
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    fn time_limit(self) -> Duration {
        match self {
            Measurement::Spike(_) => Duration::from_secs(70),
            Measurement::Capacity => Duration::from_secs(20),
        }
    }
}
