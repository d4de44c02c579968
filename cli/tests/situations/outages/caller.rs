//! Runs the job with the tool or with the library. Both have their default settings, and 30 s each to connect, wait and drain.

use std::error::Error;
use std::num::NonZeroU8;
use std::process::Stdio;
use std::time::Duration;

use quorlock::{NodeConfig, Occurrence, Redlock, RunError, TlsOptions};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::network::Access;
use super::situation::{Caller, Phase, Situation};
use super::threads::on_own_thread;
use super::tls::SERVER_NAME;
use crate::support::{program, text};

pub(super) const RESOURCE: &str = "job";
const OCCURRENCE: &str = "today";
const ATTEMPTS: NonZeroU8 = NonZeroU8::new(3).unwrap();
const LIMIT: Duration = Duration::from_secs(30);
/// More than all limits and the longest work together.
const OVERDUE_AFTER: Duration = Duration::from_secs(150);

/// The steps of the job's work. Each token fires once its step is reached.
#[derive(Clone, Default)]
pub(super) struct Work {
    pub(super) started: CancellationToken,
    pub(super) may_finish: CancellationToken,
    pub(super) finished: CancellationToken,
}

pub(super) fn occurrence() -> Occurrence {
    Occurrence::named(OCCURRENCE, Duration::from_secs(3_600)).unwrap()
}

/// Returns what the caller said, as an error if the caller failed.
pub(super) async fn call(
    tool: &str,
    situation: Situation,
    access: Access,
    work: Work,
) -> Result<String, String> {
    let attempts = (situation.phase == Phase::CountingAttempt).then_some(ATTEMPTS);
    let ended = match situation.caller {
        Caller::Tool => timeout(OVERDUE_AFTER, run_tool(command(tool, &access, attempts), &work)).await,
        Caller::Program => {
            // A runtime of its own takes the client's background tasks with it, as the end of a program does.
            on_own_thread(async move || timeout(OVERDUE_AFTER, run_program(&access, attempts, &work)).await)
                .await
        }
    };
    ended.map_err(|_| format!("the caller did not end within {OVERDUE_AFTER:?}"))?
}

fn command(tool: &str, access: &Access, attempts: Option<NonZeroU8>) -> Command {
    let mut run = program(tool, &access.urls);
    run.env_remove("QUORLOCK_CONNECT_GRACE");
    // `--wait` also limits the time to connect. `--connect-timeout` would prolong each attempt, too.
    run.args(["run", &format!("--wait={LIMIT:?}"), "--once-for", OCCURRENCE]);
    run.args(attempts.map(|attempts| format!("--attempts={attempts}")));
    run.args(
        access
            .address_map
            .iter()
            .map(|map| format!("--address-map={map}")),
    );
    if let Some(certificate) = &access.certificate {
        run.args(["--tls-server-name", SERVER_NAME, "--tls-ca"])
            .arg(certificate);
    }
    run.args([
        RESOURCE,
        "--",
        "sh",
        "-c",
        "echo started; read -r _; echo finished",
    ]);
    run.stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    run
}

async fn run_tool(mut command: Command, work: &Work) -> Result<String, String> {
    let mut tool = command.spawn().unwrap();
    let mut input = tool.stdin.take();
    let mut lines = BufReader::new(tool.stdout.take().unwrap()).lines();
    let follow_work = async {
        loop {
            tokio::select! {
                () = work.may_finish.cancelled(), if input.is_some() => input = None,
                line = lines.next_line() => match line.unwrap().as_deref() {
                    Some("started") => work.started.cancel(),
                    Some("finished") => work.finished.cancel(),
                    _ => break,
                },
            }
        }
    };
    let (output, ()) = tokio::join!(tool.wait_with_output(), follow_work);
    let output = output.unwrap();
    let said = format!("{}{}", text(&output.stderr), output.status);
    if output.status.success() {
        Ok(said)
    } else {
        Err(said)
    }
}

async fn run_program(access: &Access, attempts: Option<NonZeroU8>, work: &Work) -> Result<String, String> {
    let redlock = connect(access)
        .await
        .map_err(|error| format!("connect: {error}"))?;
    let occurrence = attempts.map_or_else(occurrence, |most| occurrence().attempts(most));
    let job = redlock
        .lock(RESOURCE)
        .within(LIMIT)
        .run_once(occurrence, |_| async {
            work.started.cancel();
            work.may_finish.cancelled().await;
            work.finished.cancel();
            Ok::<_, RunError>(())
        });
    let ran = job.await.map_err(|error| error.to_string());
    let drained = redlock.drain(LIMIT).await.map_err(|error| error.to_string());
    let said = format!("run_once: {ran:?}\ndrain: {drained:?}");
    if ran.is_ok() && drained.is_ok() {
        Ok(said)
    } else {
        Err(said)
    }
}

pub(super) async fn connect(access: &Access) -> Result<Redlock, Box<dyn Error>> {
    let mut builder = Redlock::builder().connect_within(LIMIT);
    for url in &access.urls {
        let mut node = NodeConfig::from_url(url)?;
        if let Some(certificate) = &access.certificate {
            node = node.with_tls(&TlsOptions::new().ca_file(certificate).server_name(SERVER_NAME))?;
        }
        if let Some(map) = &access.address_map {
            node = node.with_address_map(map.parse()?);
        }
        builder = builder.node(node);
    }
    Ok(builder.connect().await?)
}
