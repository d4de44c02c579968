//! Spreads one election for each shard over the replicas of a service. Without this, the replica that starts
//! first would lead all shards.
//!
//! Each shard has a preferred replica, which gets a head start. Any other leader is a stand-in, and resigns
//! every minute. So a replica gets its shards within a minute of its start. While it is down, they pause
//! briefly every minute, and one stand-in may lead them all.
//!
//! A preferred replica whose work hangs keeps its shard. So give each step a timeout, and set `max_stall`.
//!
//! The arguments are this replica's number, from 0, and the number of replicas, as in a StatefulSet. To try
//! it, start a testbed, which prints an `export` line and keeps running:
//!
//! ```text
//! cargo run -p quorlock-cli -- testbed --export
//! ```
//!
//! Paste that line into three other terminals, so that all replicas use the same servers. Then start the
//! replicas 0, 1 and 2, one in each terminal:
//!
//! ```text
//! cargo run --example shards -- 0 3
//! ```

#[path = "shared/signals.rs"]
mod signals;

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use quorlock::{AcquireError, Leadership, Redlock, RedlockBuilder};
use tokio::time::{sleep, timeout};
use tracing::info;

const SHARDS: u32 = 6;
const STAND_IN_TERM: Duration = Duration::from_mins(1);
/// The longest allowed, because a stand-in that has waited for longer than this goes first.
const HEAD_START: Duration = Duration::from_hours(365 * 24);
/// Lets a waiting candidate go first after a resignation.
const PAUSE: Duration = Duration::from_millis(200);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // `lead` returns no error for a restart guard, an outage or a lost term. Only the log reports them.
    tracing_subscriber::fmt().init();
    let argument = |position| {
        std::env::args()
            .nth(position)
            .context("usage: shards REPLICA REPLICAS")
    };
    let (replica, replicas) = (argument(1)?.parse()?, argument(2)?.parse()?);
    ensure!(
        replica < replicas,
        "the replica's number must be below {replicas}"
    );
    let redlock = RedlockBuilder::from_env().connect_lazy()?; // starts even while Redis is down
    let stop = signals::stop_signal()?;
    let drain = async {
        stop.await;
        info!("shutting down");
        anyhow::Ok(redlock.drain(Duration::from_secs(5)).await?)
    };
    info!("campaigning for {SHARDS} shards as replica {replica} of {replicas}");
    tokio::try_join!(lead_shards(&redlock, replica, replicas), drain)?;
    Ok(())
}

/// Campaigns for all shards until the client drains.
async fn lead_shards(redlock: &Redlock, replica: u32, replicas: u32) -> anyhow::Result<()> {
    let campaigns = (0..SHARDS).map(|shard| async move {
        let mut election = redlock
            .election(format!("shard:{shard}"))
            .note(replica.to_string());
        let mut longest_term = STAND_IN_TERM;
        if shard % replicas == replica {
            (election, longest_term) = (election.head_start(HEAD_START), Duration::MAX);
        }
        loop {
            match election
                .lead(|leadership| timeout(longest_term, serve(shard, leadership)))
                .await
            {
                Ok(_) => {
                    info!("resigned from shard {shard}");
                    sleep(PAUSE).await;
                }
                Err(AcquireError::ShutDown) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    });
    try_join_all(campaigns).await?;
    Ok(())
}

/// Stands for a shard's work, which is dropped at any await when its term ends.
async fn serve(shard: u32, leadership: Leadership) {
    info!("leading shard {shard} in term {}", leadership.term());
    leadership.cancellation_token().cancelled().await;
}

#[cfg(test)]
mod tests {
    use quorlock::mock::Mock;
    use tokio::task::JoinHandle;

    use super::*;

    const ROUND: Duration = STAND_IN_TERM.saturating_add(Duration::from_secs(5));

    async fn start(mock: &Mock, replica: u32) -> anyhow::Result<(Redlock, JoinHandle<anyhow::Result<()>>)> {
        let redlock = mock.connect().await?;
        let client = redlock.clone();
        let task = tokio::spawn(async move { lead_shards(&client, replica, 3).await });
        sleep(Duration::from_secs(5)).await;
        Ok((redlock, task))
    }

    /// Returns the number of each shard's leader, or a dash.
    async fn leaders(redlock: &Redlock) -> anyhow::Result<String> {
        let mut leaders = String::new();
        for shard in 0..SHARDS {
            let lock = redlock.inspect(format!("shard:{shard}")).await?;
            leaders.push_str(lock.note.as_deref().unwrap_or("-"));
        }
        Ok(leaders)
    }

    #[tokio::test(start_paused = true)]
    async fn shards_spread_after_a_start_a_stop_and_an_outage() -> anyhow::Result<()> {
        let mock = Mock::new();
        let (first, _) = start(&mock, 0).await?;
        let _second = start(&mock, 1).await?;
        let (third, task) = start(&mock, 2).await?;
        assert_eq!(leaders(&first).await?, "000000");
        sleep(ROUND).await;
        assert_eq!(leaders(&first).await?, "012012");

        third.drain(Duration::from_secs(5)).await?;
        task.await??;
        let _third = start(&mock, 2).await?;
        let stand_ins = leaders(&first).await?;
        assert!(!stand_ins.contains(['2', '-']), "{stand_ins}");
        sleep(ROUND).await;
        assert_eq!(leaders(&first).await?, "012012");

        mock.stop_all();
        sleep(Duration::from_secs(40)).await;
        mock.start_all();
        sleep(2 * ROUND).await;
        assert_eq!(leaders(&first).await?, "012012");
        Ok(())
    }
}
