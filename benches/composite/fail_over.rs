//! How long an election has no leader after a resignation, and after `kill -9`.

use std::process::Stdio;
use std::time::{Duration, Instant};

use quorlock::Election;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::sleep;

use crate::common::report::{Report, Row};
use crate::common::stats::median;
use crate::{Bench, Outcome, builder, millis};

pub(crate) const AS_LEADER: &str = "--as-leader";
const TTL: Duration = Duration::from_secs(1);
/// Time for a candidate to be refused, and to subscribe. A leader does not renew within it.
const SETTLES: Duration = Duration::from_millis(50);

async fn candidate(urls: &[String]) -> Outcome<Election> {
    Ok(builder(urls).connect().await?.election("scheduler").ttl(TTL))
}

/// Leads until the input ends. Prints a line when the term begins.
pub(crate) async fn lead(urls: &[String]) -> Outcome {
    let _leadership = candidate(urls).await?.campaign().await?;
    println!();
    tokio::io::stdin().read_to_end(&mut Vec::new()).await?;
    Ok(())
}

/// Campaigns while the term of another candidate ends. Returns the milliseconds since the moment that `end` returns.
async fn succeed(election: &Election, end: impl Future<Output = Outcome<Instant>>) -> Outcome<f64> {
    let campaign = async { Outcome::Ok((election.campaign().await?, Instant::now())) };
    let ending = async {
        sleep(SETTLES).await;
        end.await
    };
    let ((leadership, elected), since) = tokio::try_join!(campaign, ending)?;
    let _ = leadership.resign().await;
    Ok(millis(elected - since))
}

pub(crate) async fn measure(bench: &Bench, report: &mut Report) -> Outcome {
    let (first, next) = (candidate(&bench.urls).await?, candidate(&bench.urls).await?);
    let (mut vacant, mut resigned, mut killed) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..3 * bench.rounds {
        sleep(SETTLES).await;
        let leadership = first.campaign().await?;
        vacant.push(millis(leadership.waited()));
        let resign = async {
            let called = Instant::now();
            let _ = leadership.resign().await;
            Ok(called)
        };
        resigned.push(succeed(&next, resign).await?);

        let mut leader = Command::new(std::env::current_exe()?);
        leader.arg(AS_LEADER).args(&bench.urls);
        let mut leader = leader.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        leader.stdout.as_mut().ok_or("no output")?.read_u8().await?;
        let confirmed = Instant::now();
        killed.push(succeed(&next, async { Ok(leader.kill().await.map(|()| confirmed)?) }).await?);
    }
    let cases = [
        ("a campaign without a rival: one round trip", vacant),
        ("the call of `resign`", resigned),
        ("the last grant to a leader that is killed", killed),
    ];
    let rows = cases.map(|(name, times)| {
        let mut row = Row::new(name);
        row.show("p50, ms", "p50_ms", median(times.clone()), 2);
        row.show(
            "longest, ms",
            "longest_ms",
            times.into_iter().fold(0.0, f64::max),
            2,
        );
        row
    });
    report.table("until the next leader, with a TTL of 1 s", "from", rows.into());
    Ok(())
}
