//! All contenders, and their measurements.

use std::net::SocketAddr;
use std::time::Duration;

use crate::Outcome;
use crate::contender::{Quorlock, Rslock};
use crate::floor::Floor;
use crate::measure::{Pace, one_by_one, pause};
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
            ["quorlock", "rslock", "through fred", "bare sockets"].map(Series::new);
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
}
