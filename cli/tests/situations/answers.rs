//! Starts a job on several hosts at once, and observes what the tool answers to each host.

use std::process::Stdio;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout};

use crate::support::{PATIENCE, text};

pub(super) const UNAVAILABLE: Answer = Answer::Exit(Some(69));
pub(super) const HELD: Answer = Answer::Exit(Some(75));

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Answer {
    Ran,
    /// The tool ended without running the job. `None`: by a signal.
    Exit(Option<i32>),
    Overdue,
}

/// What became of one job.
#[derive(Debug)]
pub(super) struct Outcome {
    /// Sorted, because any host may win.
    pub(super) answers: Vec<Answer>,
    /// The time until the last answer.
    pub(super) took: Duration,
    /// The standard error of all hosts.
    pub(super) said: String,
}

/// Appends the job to each `quorlock run`. The job lasts until all hosts have an answer, so a late host still meets the holder.
pub(super) async fn observe(runs: impl Iterator<Item = Command>, limit: Duration) -> Outcome {
    let began = Instant::now();
    let mut tools = Vec::from_iter(runs.map(start));
    let mut answers = join_all(tools.iter_mut().map(|tool| answer(tool, limit))).await;
    let took = began.elapsed();
    answers.sort();
    let said = join_all(tools.into_iter().map(end)).await.concat();
    Outcome { answers, took, said }
}

fn start(mut run: Command) -> Child {
    run.args(["--", "sh", "-c", "echo; exec cat"]);
    run.stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    run.spawn().unwrap()
}

async fn answer(tool: &mut Child, limit: Duration) -> Answer {
    let answered = async {
        match tool.stdout.as_mut().unwrap().read_u8().await {
            Ok(_) => Answer::Ran,
            Err(_) => Answer::Exit(tool.wait().await.unwrap().code()),
        }
    };
    timeout(limit, answered).await.unwrap_or(Answer::Overdue)
}

/// Returns the tool's standard error.
async fn end(mut tool: Child) -> String {
    // An overdue tool could take minutes more.
    tool.start_kill().unwrap();
    let output = timeout(PATIENCE, tool.wait_with_output())
        .await
        .expect("the job did not end in time");
    text(&output.unwrap().stderr)
}
