//! Arguments of the subcommands that inspect nodes and locks (`status`, `doctor`, `locks`, `show`, `jobs`), and of `break`.

use std::time::Duration;

use clap::Args;
use quorlock::cli::typed::duration;

use super::{Existing, Inspected, LockTimes};
use crate::exit;

/// Show which nodes are up, and why the others are not
///
/// Writes a key that expires to each node, to see whether the node accepts writes, and deletes it.
///
/// Exits with 0 if a quorum of nodes gives locks; with 69 if not, or not yet (restart guard); with 78 if any node may not vote,
/// even if there is a quorum. After a quorum has answered, the other nodes get two seconds more.
#[derive(Debug, Args)]
#[command(after_help = exit::help::STATUS)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) existing: Existing,
    /// Exit with 0 only if all nodes give locks. For scripts that restart one node after the other
    #[arg(long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) times: LockTimes,
}

/// Say everything that makes the nodes unfit for locks, and what to do about it
///
/// Checks settings, permissions, real writes, memory, disks, speed, clocks, replicas, sentinels, hosts, the lists of nodes in use, and
/// locks that never expire. Facts that the user may not see are reported as not checked.
///
/// Takes only a trial lock with a random name, and registers no list of nodes. Writes keys that expire within ten seconds, and deletes
/// them. Creates a node's record if there is none, which starts the restart guard of a new set.
#[derive(Debug, Args)]
#[command(after_help = exit::help::DOCTOR)]
pub(crate) struct Doctor {
    #[command(flatten)]
    pub(crate) existing: Existing,
    #[command(flatten)]
    pub(crate) times: LockTimes,
    /// Exit with 1 for any finding except a missing +bitfield, cluster_links_unlimited, counter_ahead,
    /// eviction_hidden, long_ttl, many_foreign_keys, marks_missing and window_only_stored: also for warnings,
    /// and for what could not be checked
    #[arg(long)]
    pub(crate) strict: bool,
}

/// List the locks on the nodes: who holds them, since when, for how long, on how many nodes
///
/// Takes no lock, and changes no lock's key. Locks are printed as they are found, in no order. Needs the permission +scan.
#[derive(Debug, Args)]
#[command(after_help = exit::help::LOCKS)]
pub(crate) struct Locks {
    /// Which names to list, as for KEYS: * for any text, ? for any character
    #[arg(default_value = "*")]
    pub(crate) pattern: String,
    #[command(flatten)]
    pub(crate) inspected: Inspected,
    /// Sum up by holder
    #[arg(long)]
    pub(crate) holders: bool,
    /// List only what needs attention: locks that outlast the guard window and whose holder may be dead, keys
    /// without an expiry, keys on too few nodes, data that is not a lock, counters of fencing tokens without
    /// an expiry
    #[arg(long, conflicts_with = "holders")]
    pub(crate) leaked: bool,
    /// With --leaked: counters without an expiry are meant to be there (--counter-retention forever)
    #[arg(long, requires = "leaked")]
    pub(crate) endless_counters: bool,
}

/// Show who holds a lock, and what each node has of it
///
/// For a job of `run --once-per`, first says whether the current period is done, and what became of the last run, in the job's own
/// time zone. Takes no lock, and changes no lock's key.
#[derive(Debug, Args)]
#[command(after_help = exit::help::SHOW)]
pub(crate) struct Show {
    /// The lock's name
    pub(crate) resource: String,
    /// Also list the marks of --once-per and --once-for: what is done, and how long the nodes remember that. Needs the permission +scan
    #[arg(long)]
    pub(crate) marks: bool,
    #[command(flatten)]
    pub(crate) inspected: Inspected,
}

/// List the jobs of `run --once-per`, and what became of their last runs
///
/// Failed jobs come first, and then overdue ones (see `run --overdue-after`). `quorlock show NAME` says more about one job. Takes no
/// lock. Needs the permission +scan.
#[derive(Debug, Args)]
#[command(after_help = exit::help::JOBS)]
pub(crate) struct Jobs {
    /// Which names to list, as for KEYS: * for any text, ? for any character
    #[arg(default_value = "*")]
    pub(crate) pattern: String,
    #[command(flatten)]
    pub(crate) inspected: Inspected,
    /// Delete the record of a retired job from all nodes, which also ends its alert. Its marks stay, so a period that is done stays done
    #[arg(long, value_name = "NAME", conflicts_with = "pattern")]
    pub(crate) forget: Option<String>,
}

/// Take a lock away from its holder
///
/// Asks the holder to stop, and waits until the lock has ended. If the holder does not answer, deletes the lock's keys where they still
/// belong to the owner that was shown. Without --owner, shows the holder and asks on the terminal. The end of the lock does not prove
/// that the holder's job has ended, so check the job.
///
/// A holder that hangs does not notice. When it wakes up, it may go on to write. Only a store that checks fencing tokens refuses those
/// writes.
#[derive(Debug, Args)]
#[command(after_help = exit::help::BREAK)]
pub(crate) struct Break {
    /// The lock's name
    pub(crate) resource: String,
    /// The owner, as `quorlock show` prints it
    #[arg(long, value_name = "OWNER")]
    pub(crate) owner: Option<String>,
    /// How long the holder may take to answer that it stops [default: 3s]
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with_all = ["now", "counter"])]
    pub(crate) patience: Option<Duration>,
    /// Delete the keys at once. The next holder may then start before the present one has stopped
    #[arg(long, conflicts_with = "counter")]
    pub(crate) now: bool,
    /// Reset the lock's counters of fencing tokens that are ten years or more ahead of the nodes' clocks. No client takes a token from
    /// such a counter, so it blocks the lock, and all names that share the counter. The lock's keys and other counters stay.
    /// Does not ask. Resetting a shared counter needs the permission +bitfield
    #[arg(long, conflicts_with = "owner")]
    pub(crate) counter: bool,
    /// Delete this mark of --once-per or --once-for, so that its job can run again: its name, period or key, as
    /// `quorlock show --marks` prints them. The lock's keys stay
    #[arg(long, value_name = "MARK", conflicts_with_all = ["owner", "patience", "now", "counter"])]
    pub(crate) mark: Option<String>,
    #[command(flatten)]
    pub(crate) existing: Existing,
}
