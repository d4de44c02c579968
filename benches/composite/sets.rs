//! `lock_all` beside a loop that locks one resource after the other, in the order of their names.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorlock::Redlock;
use tokio::time::sleep;

use crate::common::charts::{Panel, canvas};
use crate::common::release;
use crate::common::report::{Report, Row};
use crate::common::stats::median;
use crate::{Bench, Outcome, builder, millis};

const MEAL: Duration = Duration::from_millis(10);
pub(crate) const WAYS: [Way; 2] = [Way::Together, Way::InOrder];

#[derive(Clone, Copy)]
pub(crate) enum Way {
    Together,
    InOrder,
}

impl Way {
    /// Acquires all resources, runs `work`, and releases them. Returns the wait in milliseconds. The names are sorted.
    pub(crate) async fn run(
        self,
        redlock: &Redlock,
        names: &[String],
        work: impl AsyncFnOnce(),
    ) -> Outcome<f64> {
        let asked = Instant::now();
        let timed = async || {
            let waited = millis(asked.elapsed());
            work().await;
            waited
        };
        if let Way::Together = self {
            return Ok(redlock.lock_all(names).forever().run(|_| timed()).await?);
        }
        let mut leases = Vec::new();
        for name in names {
            leases.push(redlock.lock(name).forever().acquire().await?);
        }
        let waited = timed().await;
        try_join_all(leases.into_iter().map(release)).await?;
        Ok(waited)
    }
}

/// Shows the medians of both ways, and their ratio. Returns the medians.
pub(crate) fn compare(row: &mut Row, what: &str, samples: [Vec<f64>; 2], decimals: usize) -> [f64; 2] {
    let [together, in_order] = samples.map(median);
    for (way, value, decimals) in [
        ("lock_all", together, decimals),
        ("loop", in_order, decimals),
        ("ratio", together / in_order, 2),
    ] {
        let head = format!("{what}: {way}");
        row.show(&head, &head, value, decimals);
    }
    [together, in_order]
}

pub(crate) async fn free(bench: &Bench, report: &mut Report, charts: Option<PathBuf>) -> Outcome {
    let redlock = builder(&bench.urls).connect().await?;
    let (mut rows, mut lines) = (Vec::new(), vec![Vec::new(); 2]);
    for count in [1, 2, 8, 64, 128] {
        let names: Vec<String> = (0..count).map(|number| format!("free:{number:03}")).collect();
        let (mut waits, began) = ([Vec::new(), Vec::new()], Instant::now());
        while began.elapsed() < bench.round_length {
            for way in WAYS {
                waits[way as usize].push(way.run(&redlock, &names, async || ()).await?);
            }
        }
        let mut row = Row::new(count.to_string());
        for (line, wait) in lines.iter_mut().zip(compare(&mut row, "ms", waits, 2)) {
            line.push((f64::from(count), wait));
        }
        rows.push(row);
    }
    report.table("acquiring free resources", "resources", rows);
    if let Some(file) = charts.map(|folder| folder.join("composite.svg")) {
        let (root, area) = canvas(
            &file,
            "Acquiring free resources",
            &["lock_all", "loop"].map(String::from),
        )?;
        let top = lines
            .iter()
            .flatten()
            .map(|(_, wait)| wait * 1.1)
            .fold(0.0, f64::max);
        Panel {
            x: "resources",
            y: "p50, ms",
            top,
            lines,
        }
        .draw(&area)?;
        root.present()?;
    }
    Ok(())
}

/// Each philosopher is a client of its own, and shares a fork with each neighbour.
pub(crate) async fn philosophers(bench: &Bench, report: &mut Report) -> Outcome {
    let mut rows = Vec::new();
    for seats in [5, 50] {
        let mut clients = Vec::new();
        for _ in 0..seats {
            clients.push(builder(&bench.urls).connect().await?);
        }
        for (mood, thought) in [
            ("always hungry", Duration::ZERO),
            ("thinking for up to 60 ms", 6 * MEAL),
        ] {
            let (mut rates, mut longest) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
            for way in WAYS.repeat(bench.rounds) {
                let began = Instant::now();
                let dine = async |seat: usize| {
                    let mut forks = [seat, (seat + 1) % seats].map(|fork| format!("fork:{fork:02}"));
                    forks.sort();
                    let mut waits = Vec::new();
                    while began.elapsed() < bench.round_length {
                        waits.push(
                            way.run(&clients[seat], &forks, async || sleep(MEAL).await)
                                .await?,
                        );
                        sleep(thought.mul_f64(fastrand::f64())).await;
                    }
                    Outcome::Ok(waits)
                };
                let waits = try_join_all((0..seats).map(dine)).await?.concat();
                rates[way as usize].push(waits.len() as f64 / began.elapsed().as_secs_f64());
                longest[way as usize].push(waits.into_iter().fold(0.0, f64::max));
            }
            eprintln!("measured {seats} philosophers, {mood}");
            let mut row = Row::new(format!("{seats}, {mood}"));
            compare(&mut row, "meals/s", rates, 0);
            compare(&mut row, "longest wait, ms", longest, 0);
            rows.push(row);
        }
    }
    report.table("dining philosophers, meals of 10 ms", "philosophers", rows);
    Ok(())
}
