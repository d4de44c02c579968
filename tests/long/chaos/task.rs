//! A test binary that starts itself again, as several competing processes.

use std::env;
use std::process::Stdio;

use tokio::process::{Child, Command};

use crate::chaos::cold::client::Order;

/// What such a process has to know, from its environment.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub(crate) struct Task {
    pub(crate) number: u64,
    /// URLs, separated by commas.
    pub(crate) nodes: String,
    /// Where the process keeps its records.
    pub(crate) database: String,
    /// Whether it has the restart guard on.
    pub(crate) guarded: bool,
    pub(crate) workload: Workload,
}

/// The work of the processes in a trial.
#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Workload {
    Locks,
    Elections,
    Shares,
    Transfers,
    Changes,
    OneLock(Order),
}

const TASK: &str = "QUORLOCK_WORKER_TASK";

impl Task {
    /// `None` in the process that is the test.
    pub(crate) fn from_env() -> Option<Task> {
        Some(serde_json::from_str(&env::var(TASK).ok()?).unwrap())
    }

    /// The process must end when its input does, and so ends with the test.
    pub(crate) fn start(&self) -> Child {
        Command::new(env::current_exe().unwrap())
            .env(TASK, serde_json::to_string(self).unwrap())
            .stdin(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    }
}
