//! All contenders, and their measurements.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorlock::testbed::Testbed;
use tokio::time::sleep;

use crate::Outcome;
use crate::common::report::Report;
use crate::contender::{self, Quorlock, Rslock};
use crate::floor::Floor;
use crate::measure::{one_by_one, pause};
use crate::plan::Plan;
use crate::servers::urls;
use crate::tables::{RSLOCK, Series};

pub(crate) const FLOOR: &str = "floor";
const QUORLOCK: &str = "quorlock";
const UNFENCED: &str = "quorlock, fencing off";

/// All contenders, each with its own connections.
pub(crate) struct AllContenders {
    floor: Floor,
    rslock: Rslock,
    quorlock: Quorlock,
    unfenced: Quorlock,
}

impl AllContenders {
    pub(crate) async fn connect(addresses: &[SocketAddr]) -> Outcome<AllContenders> {
        let urls = urls(addresses);
        let all_contenders = AllContenders {
            floor: Floor::connect(addresses)?,
            rslock: Rslock::new(&urls),
            quorlock: Quorlock::connect(Quorlock::defaults(&urls)).await?,
            unfenced: Quorlock::connect(Quorlock::defaults(&urls).fencing(false)).await?,
        };
        all_contenders.latency(1, 50).await; // warms up
        Ok(all_contenders)
    }

    pub(crate) async fn latency(&self, rounds: usize, pairs: usize) -> Vec<Series> {
        let mut all = [FLOOR, RSLOCK, QUORLOCK, UNFENCED].map(Series::new);
        for round in 0..rounds {
            eprintln!("latency: round {} of {rounds}", round + 1);
            for series in &mut all {
                let limit = Duration::from_secs(5);
                series.rounds.push(match series.name {
                    FLOOR => one_by_one(&self.floor, pairs, limit).await,
                    RSLOCK => one_by_one(&self.rslock, pairs, limit).await,
                    UNFENCED => one_by_one(&self.unfenced, pairs, limit).await,
                    _ => one_by_one(&self.quorlock, pairs, limit).await,
                });
                pause().await;
            }
        }
        all.into()
    }

    /// Measures with nodes that are stopped, and so do not answer.
    pub(crate) async fn stopped(&self, testbed: &Testbed, plan: &Plan, report: &mut Report) -> Outcome<()> {
        let names = [
            "healthy",
            "1 stopped, just now",
            "1 stopped, for longer",
            "2 stopped, just now",
            "2 stopped, for longer",
        ];
        let mut quorlock = names.map(Series::new);
        let mut floor = names.map(Series::new);
        let mut rslock = [names[0], "1 stopped", "2 stopped"].map(Series::new);
        let pairs = usize::MAX;
        for round in 0..plan.stop_rounds {
            eprintln!("stopped nodes: round {} of {}", round + 1, plan.stop_rounds);
            for (down, rslock) in rslock.iter_mut().enumerate() {
                let since = Instant::now();
                if down > 0 {
                    // From the middle of the list: no contender may profit from its order.
                    self.floor.set_awake(down, false);
                    testbed.nodes()[down].stop()?;
                }
                let now = (2 * down).saturating_sub(1);
                quorlock[now]
                    .rounds
                    .push(one_by_one(&self.quorlock, pairs, plan.stop_window).await);
                pause().await;
                floor[now]
                    .rounds
                    .push(one_by_one(&self.floor, pairs, plan.stop_window / 4).await);
                // rslock gets the rest of the time until the second measurement.
                let rest = match down {
                    0 => plan.stop_window,
                    _ => plan.stopped_for.saturating_sub(since.elapsed()),
                };
                rslock.rounds.push(one_by_one(&self.rslock, pairs, rest).await);
                if down > 0 {
                    sleep(plan.stopped_for.saturating_sub(since.elapsed())).await;
                    quorlock[now + 1]
                        .rounds
                        .push(one_by_one(&self.quorlock, pairs, plan.stop_window).await);
                    pause().await;
                    floor[now + 1]
                        .rounds
                        .push(one_by_one(&self.floor, pairs, plan.stop_window / 4).await);
                }
            }
            for down in 1..=2 {
                testbed.nodes()[down].resume()?;
                self.floor.set_awake(down, true);
            }
            self.recovered().await?;
        }
        report.worlds(
            "stopped nodes",
            &[("quorlock", &quorlock), ("floor", &floor), ("rslock", &rslock)],
        );
        Ok(())
    }

    /// Waits until all contenders have all nodes again, and clean-ups have ended.
    async fn recovered(&self) -> Outcome<()> {
        let started = Instant::now();
        while self.quorlock.up() < 5 || self.unfenced.up() < 5 {
            if started.elapsed() > Duration::from_secs(10) {
                return Err("the nodes were resumed, but not all are up again after 10 s".into());
            }
            sleep(Duration::from_millis(20)).await;
        }
        sleep(Duration::from_millis(1_500)).await;
        // Late answers and time-outs must be over before anything counts.
        for _ in 0..3 {
            one_by_one(&self.rslock, 1, Duration::from_secs(1)).await;
        }
        contender::Contender::settle(&self.floor).await?;
        Ok(())
    }
}
