//! Arguments of `bench`, which measures lock performance, and `testbed`, which starts local Redis servers.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorlock::cli::typed::duration;

use super::times::{parse_duration_in, parse_ttl};
use super::{CONFLICTS_WITH_TESTBED, Nodes};
use crate::exit;

/// Measure what a lock costs on these nodes, and give advice
///
/// Measures the round trip to each node; then acquires and releases, by one task and by many at once; then how one lock is handed
/// over among tasks of this process. Takes about half a minute.
///
/// Acquires real locks, with names of its own (bench:RANDOM:*, behind the prefix), and releases them. Their fencing tokens come
/// from the nodes' table of counters, which is removed again from nodes that no other client has used. Creates a node's record
/// if there is none; touches no other key and no setting. The nodes are busy meanwhile: with --tasks 1, as busy as one client makes them.
///
/// Ctrl-C ends the measurement early, and shows the results so far.
#[derive(Debug, Args)]
#[command(after_help = exit::help::BENCH)]
pub(crate) struct Bench {
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    /// Use local Redis masters, started for this run only: five, or N. For trials: all share this machine
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "5", conflicts_with_all = CONFLICTS_WITH_TESTBED)]
    pub(crate) testbed: Option<usize>,
    /// How long each measurement takes, from 1ms to 1day
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_measurement_duration)]
    pub(crate) duration: Duration,
    /// How many tasks acquire locks at once, each its own lock. Each number (1 to 10000) is a measurement, and 1 is always measured
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,8,64,256", value_parser = number_parser(1, 10_000))]
    pub(crate) tasks: Vec<usize>,
    /// How many tasks share one lock in the handover, from 2 to 10000
    #[arg(long, value_name = "N", default_value = "8", value_parser = number_parser(2, 10_000))]
    pub(crate) waiters: usize,
    /// How long each handover task holds the lock: less than --duration. Timers add about a millisecond
    #[arg(long, value_name = "DURATION", default_value = "1ms", value_parser = duration)]
    pub(crate) hold: Duration,
    /// The TTL of your locks, from 10ms to 365days. A node may take a tenth of it to answer. The benchmark's locks have 10s at most
    #[arg(long, value_name = "DURATION", env = "QUORLOCK_TTL", default_value = "30s", value_parser = parse_ttl)]
    pub(crate) ttl: Duration,
    /// The guard window of your clients, which limits the TTL of their leases. A window stored by `quorlock window` replaces it [default: 30s]
    #[arg(long, value_name = "DURATION", env = "QUORLOCK_GUARD_WINDOW", value_parser = duration)]
    pub(crate) guard_window: Option<Duration>,
    /// The prefix of the locks' keys
    #[arg(
        long,
        value_name = "PREFIX",
        env = "QUORLOCK_KEY_PREFIX",
        default_value = "quorlock:"
    )]
    pub(crate) key_prefix: String,
    /// Acquire locks without fencing tokens
    #[arg(long, env = "QUORLOCK_NO_FENCING")]
    pub(crate) no_fencing: bool,
    /// Also draw the results into this file, whose name ends in .svg
    #[arg(long, value_name = "FILE")]
    pub(crate) chart: Option<PathBuf>,
}

/// Parses `bench --duration`.
fn parse_measurement_duration(text: &str) -> Result<Duration, String> {
    parse_duration_in(
        text,
        Duration::from_millis(1)..=Duration::from_hours(24),
        "1ms to 1day",
    )
}

/// Returns a parser that accepts the integers from `min` to `max`, inclusive.
fn number_parser(min: usize, max: usize) -> impl Fn(&str) -> Result<usize, String> + Clone {
    move |text| match text.trim().parse() {
        Ok(number) if (min..=max).contains(&number) => Ok(number),
        _ => Err(format!("not a number from {min} to {max}")),
    }
}

/// Start local Redis masters to try things out
///
/// Without a command, prints the masters' URLs and runs them until Ctrl-C or TERM. With a command, runs it with QUORLOCK_NODES
/// set and no configuration file, and exits with its code. In the end, removes the masters and their data.
#[derive(Debug, Args)]
#[command(after_help = exit::help::TESTBED)]
pub(crate) struct Testbed {
    /// How many masters. With --sentinel: how many servers, 3 by default
    #[arg(
        short = 'n',
        long,
        value_name = "N",
        default_value_t = 5,
        default_value_if("sentinel", "true", "3")
    )]
    pub(crate) nodes: usize,
    /// Start one Sentinel group instead: a master, its replicas, and three sentinels
    #[arg(long)]
    pub(crate) sentinel: bool,
    /// Start one cluster of N shards instead, each with a master and a replica
    #[arg(long, value_name = "N", conflicts_with_all = ["sentinel", "nodes"], value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) cluster: Option<u8>,
    /// Kill the last N masters before anything else runs
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) dead: usize,
    /// Also grant locks at once under this key prefix, beside the default and that of $QUORLOCK_KEY_PREFIX. The command must still set its prefix
    // Without `env`, which would make this subcommand read the configuration file, and fail on a faulty one.
    #[arg(long = "key-prefix", value_name = "PREFIX")]
    pub(crate) prepared_prefixes: Vec<String>,
    /// The server binary [default: $QUORLOCK_REDIS_SERVER, or valkey-server or redis-server on the PATH]
    #[arg(long, value_name = "PATH")]
    pub(crate) server: Option<PathBuf>,
    /// Print a line for the shell to evaluate: export QUORLOCK_NODES='...'
    #[arg(long, conflicts_with = "json")]
    pub(crate) export: bool,
    /// The command, after "--"
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}
