//! Arguments of the subcommands that monitor nodes, locks and elections: `exporter`, `top` and `leader`.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;

use super::times::parse_duration_in;
use super::{Existing, Inspected, LockTimes, Wait};
use crate::exit;

/// Serve metrics of the nodes and their locks for Prometheus, and a page for people
///
/// /metrics has the metrics (docs/reference/metrics.md), /healthz answers 200 if a quorum of nodes gives locks and 503 if not, / is a page
/// with nodes, findings, locks and scheduled jobs. They show no password and no owner token.
///
/// Reads the nodes on request, at most once every five seconds. During a long listing of locks, serves the previous one.
/// Once a minute, runs the checks of `quorlock doctor`. Takes only its trial lock; writes keys that expire within ten seconds. Ends with
/// Ctrl-C or TERM; with TERM only, if a script started it with `&`.
///
/// On a loopback address, it answers only requests to localhost or to an IP address. This keeps web pages of other sites from reading
/// it (DNS rebinding).
#[derive(Debug, Args)]
#[command(after_help = exit::help::EXPORTER)]
pub(crate) struct Exporter {
    #[command(flatten)]
    pub(crate) existing: Existing,
    #[command(flatten)]
    pub(crate) times: LockTimes,
    /// Where to listen. Anybody who can connect there sees the names of locks, their holders and their notes
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:9654", value_parser = parse_listen_address)]
    pub(crate) listen: SocketAddr,
}

/// Show the nodes and their locks continuously
///
/// Keys: q quits, s sorts, / filters, arrows select a lock, b asks and then breaks it. Bars show how long a write to each node took,
/// and ! marks a failed write. Shows the first 200 locks that it finds.
///
/// Without a terminal, or with --json, prints the nodes and locks once. The JSON has owner tokens, with which anybody who can reach the
/// nodes can release the locks. Takes only the trial lock of `doctor`; writes keys that expire within ten seconds.
#[derive(Debug, Args)]
#[command(after_help = exit::help::TOP)]
pub(crate) struct Top {
    #[command(flatten)]
    pub(crate) existing: Existing,
    #[command(flatten)]
    pub(crate) times: LockTimes,
    /// How often to refresh
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_refresh_interval)]
    pub(crate) every: Duration,
}

/// Parses `--listen`. `localhost` is the only host name accepted, so no DNS lookup is needed.
pub(super) fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    let numeric = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.to_owned(),
    };
    numeric.parse().map_err(|_| {
        "give an IP address of this machine or localhost, and a port, such as 127.0.0.1:9654 or [::1]:9654; with 0.0.0.0:9654, all machines can connect".to_owned()
    })
}

fn parse_refresh_interval(text: &str) -> Result<Duration, String> {
    parse_duration_in(
        text,
        Duration::from_millis(200)..=Duration::from_hours(1),
        "200ms to 1h",
    )
}

/// Show who leads an election, and in which term
#[derive(Debug, Args)]
#[command(after_help = exit::help::LEADER)]
pub(crate) struct Leader {
    /// The election's name
    pub(crate) election: String,
    #[command(flatten)]
    pub(crate) inspected: Inspected,
    /// Print a line for each change, until Ctrl-C
    #[arg(long)]
    pub(crate) watch: bool,
}

/// Wait until a lock's holder is gone, without taking the lock
///
/// Ends at once if the lock is free. Otherwise waits until the present holder has released the lock, or its lease has expired. Prints
/// whether the lock is free then, or has a new holder already. Of readers and permits, waits for all present ones.
#[derive(Debug, Args)]
#[command(after_help = exit::help::WAIT)]
pub(crate) struct WaitForRelease {
    /// The lock's name
    pub(crate) resource: String,
    #[command(flatten)]
    pub(crate) inspected: Inspected,
    /// How long to wait: a duration, or "forever"; on the command line also a number of seconds. The time for connecting and for the
    /// restart guard counts, too. An outage ends "forever" after 30s (10m on a Sentinel group or a cluster)
    #[arg(
        short,
        long,
        visible_alias = "timeout",
        value_name = "DURATION",
        env = "QUORLOCK_WAIT",
        default_value = "10s"
    )]
    #[arg(value_parser = Wait::parse_with_seconds, allow_negative_numbers = true)]
    pub(crate) wait: Wait,
    /// Only test whether the lock is held
    #[arg(short, long, conflicts_with = "wait")]
    pub(crate) no_wait: bool,
    /// Exit with this code, instead of 75, if the holder still has the lock
    #[arg(short = 'E', long, value_name = "CODE")]
    pub(crate) conflict_exit_code: Option<u8>,
}
