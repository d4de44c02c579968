//! All contenders, and their measurements.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorlock::testbed::Testbed;
use tokio::time::sleep;

use crate::Outcome;
use crate::common::report::Report;
use crate::contender::{self, Quorlock, Rslock};
use crate::floor::Floor;
use crate::measure::{Pace, one_by_one, pause};
use crate::plan::Plan;
use crate::servers::urls;
use crate::tables::Series;

/// All contenders, each with its own connections.
pub(crate) struct AllContenders {
    pub(crate) floor: Floor,
    through_fred: Quorlock,
    rslock: Rslock,
    quorlock: Quorlock,
}

impl AllContenders {
    pub(crate) async fn connect(addresses: &[SocketAddr]) -> Outcome<AllContenders> {
        let urls = urls(addresses);
        let all_contenders = AllContenders {
            floor: Floor::connect(addresses)?,
            through_fred: Quorlock::connect(Quorlock::defaults(&urls).through_fred(true)).await?,
            rslock: Rslock::new(&urls, 1)?,
            quorlock: Quorlock::connect(Quorlock::defaults(&urls)).await?,
        };
        all_contenders
            .latency(1, Pace::BackToBack, Duration::from_millis(100))
            .await?; // warms up
        Ok(all_contenders)
    }

    /// Lets quorlock, rslock, quorlock through fred and the floor take turns, and returns their series in that order.
    pub(crate) async fn latency(&self, rounds: usize, pace: Pace, turn: Duration) -> Outcome<[Series; 4]> {
        let [mut quorlock, mut rslock, mut through_fred, mut floor] =
            ["quorlock", "rslock", "through fred", "floor"].map(Series::new);
        for _ in 0..rounds {
            quorlock
                .rounds
                .push(one_by_one(&self.quorlock, pace, turn).await?);
            pause().await;
            rslock.rounds.push(one_by_one(&self.rslock, pace, turn).await?);
            pause().await;
            through_fred
                .rounds
                .push(one_by_one(&self.through_fred, pace, turn).await?);
            pause().await;
            floor.rounds.push(one_by_one(&self.floor, pace, turn).await?);
            pause().await;
        }
        Ok([quorlock, rslock, through_fred, floor])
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
        let pace = Pace::Paused;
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
                    .push(one_by_one(&self.quorlock, pace, plan.stop_window).await?);
                pause().await;
                floor[now]
                    .rounds
                    .push(one_by_one(&self.floor, pace, plan.stop_window / 4).await?);
                // rslock gets the rest of the time until the second measurement.
                let rest = match down {
                    0 => plan.stop_window,
                    _ => plan.stopped_for.saturating_sub(since.elapsed()),
                };
                rslock.rounds.push(one_by_one(&self.rslock, pace, rest).await?);
                if down > 0 {
                    sleep(plan.stopped_for.saturating_sub(since.elapsed())).await;
                    quorlock[now + 1]
                        .rounds
                        .push(one_by_one(&self.quorlock, pace, plan.stop_window).await?);
                    pause().await;
                    floor[now + 1]
                        .rounds
                        .push(one_by_one(&self.floor, pace, plan.stop_window / 4).await?);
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
        while self.quorlock.up() < 5 || self.through_fred.up() < 5 {
            if started.elapsed() > Duration::from_secs(10) {
                return Err("the nodes were resumed, but not all are up again after 10 s".into());
            }
            sleep(Duration::from_millis(20)).await;
        }
        sleep(Duration::from_millis(1_500)).await;
        // Late answers and time-outs must be over before anything counts.
        for _ in 0..3 {
            one_by_one(&self.rslock, Pace::BackToBack, Duration::ZERO).await?;
        }
        contender::Contender::settle(&self.floor).await?;
        Ok(())
    }
}
