//! A client holds many leases, and then ends them all.

use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use quorlock::{Lease, ReleaseOutcome};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::client::Client;
use crate::common::Outcome;
use crate::common::memory::anonymous_kib;
use crate::common::report::{Report, Row};
use crate::measurement::{Measurement, Setting};

const LEASES: usize = 10_000;
const AT_A_TIME: usize = 100;
/// Spreads the renewals, so that few are in flight and add to the memory.
const PAUSE: Duration = Duration::from_millis(10);
/// A lease subscribes after a second, and then renews once.
const UNTIL_RENEWED: Duration = Duration::from_millis(1_300);

#[derive(Serialize, Deserialize)]
pub(crate) struct Figures {
    bytes_per_lease: f64,
    seconds_to_end: f64,
}

pub(crate) async fn measure(client: &Client, setting: &Setting, are_dropped: bool) -> Outcome<Figures> {
    let count = if setting.quick { AT_A_TIME } else { LEASES };
    let before_kib = anonymous_kib()?;
    let mut leases = Vec::with_capacity(count);
    while leases.len() < count {
        leases.extend(try_join_all((0..AT_A_TIME).map(|_| client.lease())).await?);
        sleep(PAUSE).await;
    }
    sleep(setting.time(UNTIL_RENEWED)).await;
    let bytes_per_lease = 1024.0 * (anonymous_kib()? - before_kib) / count as f64;

    let began = Instant::now();
    if are_dropped {
        drop(leases);
    } else {
        let releases = leases.into_iter().map(Lease::release).map(tokio::spawn);
        for outcome in join_all(releases).await {
            if outcome? != ReleaseOutcome::Released {
                return Err("a release was not confirmed".into());
            }
        }
    }
    client.shutdown().await;
    Ok(Figures {
        bytes_per_lease,
        seconds_to_end: began.elapsed().as_secs_f64(),
    })
}

pub(crate) async fn add_table(settings: &[Setting], report: &mut Report) {
    let mut rows = Vec::new();
    for setting in settings {
        for (are_dropped, ending) in [(false, "released"), (true, "dropped")] {
            let measurement = Measurement::Leases { are_dropped };
            let Some(figures) = measurement.run::<Figures>(setting, report).await else {
                continue;
            };
            let mut row = Row::new(format!("{}: {ending}", setting.name()));
            row.show("bytes a lease", "bytes_per_lease", figures.bytes_per_lease, 0);
            row.show("seconds to end", "seconds_to_end", figures.seconds_to_end, 2);
            rows.push(row);
        }
    }
    report.table("held leases", "setting: ending", rows);
}
