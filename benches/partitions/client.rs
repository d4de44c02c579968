//! The memory, the connections and the traffic of an idle client. It is a process of its own, so that its memory is all its own.

use std::process::Stdio;
use std::time::Duration;
use std::time::Instant;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;

use crate::common::memory::anonymous_kib;
use crate::common::report::{Report, Row};
use crate::{Bench, Case, Outcome, builder};

/// Makes this program an idle client.
pub(crate) const AS_CLIENT: &str = "--as-client";

/// Connects, and waits for the end of its input. Prints how many KiB of memory connecting has taken.
pub(crate) async fn idle(url: &str, resources: &[String]) -> Outcome {
    let before = anonymous_kib()?;
    let redlock = builder(url).for_resources(resources).connect().await?;
    println!("{}", anonymous_kib()? - before);
    tokio::io::stdin().read_to_end(&mut Vec::new()).await?;
    redlock.shutdown_within(Duration::MAX).await;
    Ok(())
}

pub(crate) async fn measure(bench: &Bench, report: &mut Report) -> Outcome {
    for (title, resources) in [
        ("an idle client of all partitions", &[][..]),
        ("an idle client of one name", &["job"]),
    ] {
        let mut rows = Vec::new();
        for case in &bench.cases {
            rows.push(row(bench, case, resources).await?);
        }
        report.table(title, "cluster", rows);
    }
    Ok(())
}

async fn row(bench: &Bench, case: &Case, resources: &[&str]) -> Outcome<Row> {
    let sum = async |field| Outcome::Ok(case.info(field).await?.iter().sum::<f64>());
    let others = sum("connected_clients").await?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args([AS_CLIENT, &case.url()]).args(resources);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(child.stdout.take().ok_or("no output")?).lines();
    let memory: f64 = lines.next_line().await?.ok_or("the client has failed")?.parse()?;
    let (before, started) = (sum("total_net_input_bytes").await?, Instant::now());
    // Several heartbeats.
    tokio::time::sleep(4 * bench.round_length).await;
    let traffic = (sum("total_net_input_bytes").await? - before) / started.elapsed().as_secs_f64();
    let mut row = Row::new(case.name());
    row.show("KiB of memory", "memory_kib", memory, 0);
    row.show(
        "connections",
        "connections",
        sum("connected_clients").await? - others,
        0,
    );
    row.show("KiB/s sent", "sent_kib_per_s", traffic / 1024.0, 1);
    // Closes its input.
    child.wait().await?;
    Ok(row)
}
