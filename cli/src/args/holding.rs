//! Arguments of the subcommands that acquire or hold a lock: `run`, `lead`, `hold`, `acquire`, `extend` and `release`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorlock::DetachedLease;
use quorlock::cli::typed::duration;

use super::once::Once;
use super::variables::HANDLE;
use super::watching::parse_listen_address;
use super::{CONFLICTS_WITH_TESTBED, Contender, Existing, LockTimes, Locking, Nodes};
use crate::exit::{self, Failure};

/// Run a command under a lock
///
/// Acquires the lock, runs the command, renews the lease while the command runs, then releases the lock. The command runs in its
/// own process group, with this terminal and standard input. QUORLOCK_RESOURCE contains the lock's name. Signals that would end
/// quorlock (TERM, INT, HUP, QUIT, USR1, USR2, ALRM, ...) go to the whole group, or to the command alone (--signal command).
///
/// If the lease is lost, or cannot be renewed in time, the whole group gets TERM, and KILL --kill-after later. Both come before the
/// lease ends, so that no process of the group runs when another client may hold the lock. If quorlock itself is killed or stopped, a
/// second process (the reaper) sends them. On Linux, they also reach descendants that have left the group (timeout, setsid).
///
/// A command that was paused can still write after another client has acquired the lock. No lock can prevent this.
/// QUORLOCK_FENCING_TOKEN contains a number that is larger for every later exclusive run. Send it with every write, and let the store
/// refuse numbers smaller than the largest it has seen.
///
/// If the command exits with 0, processes that it left in the background go on without the lock. After any other code, those in its
/// session get TERM after --kill-after, and the lock is kept until they have ended; `setsid` spares a service. If a signal ends the
/// command, or the command is `timeout` and exits with 124, 137 or 143, that applies to all its processes.
///
/// If the lock is already gone (deleted by hand, for example), quorlock warns and exits with the command's code. A suspended job (Ctrl-Z)
/// does not renew its lease. If the lease ends, the command is ended.
#[derive(Debug, Args)]
#[command(after_help = exit::help::RUN)]
pub(crate) struct Run {
    /// The lock's name
    #[arg(value_parser = parse_lock_name)]
    pub(crate) resource: String,
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    /// Use five local Redis masters, started for this run only. For trials: the lock excludes no other run
    #[arg(long, conflicts_with_all = CONFLICTS_WITH_TESTBED)]
    pub(crate) testbed: bool,
    #[command(flatten)]
    pub(crate) lock: Locking,
    /// End the command and release the lock within this time. TERM comes earlier, by a little more than --kill-after
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) max_hold: Option<Duration>,
    /// Keep the lock for at least this time (at most the TTL), however short the command is. quorlock exits without waiting
    #[arg(long, value_name = "DURATION", default_value = "0s", hide_default_value = true, value_parser = duration)]
    pub(crate) min_hold: Duration,
    /// How long to wait for the other nodes once a quorum is connected, within --connect-timeout. Default 3ms; 1250ms with
    /// --once-per or --once-for; 250ms with --min-hold, --no-restart-guard, or a wait below 1s. Later nodes are not checked for mistakes
    #[arg(long, env = "QUORLOCK_CONNECT_GRACE", value_name = "DURATION", value_parser = duration)]
    pub(crate) connect_grace: Option<Duration>,
    #[command(flatten)]
    pub(crate) once: Once,
    #[command(flatten)]
    pub(crate) job: Supervised,
}

/// The child command of `run` and `lead`, and the options for supervising it.
#[derive(Debug, Args)]
pub(crate) struct Supervised {
    /// Time between TERM and KILL when the lease is lost, and for the processes that lead's command leaves.
    /// After lead was stopped by TERM, INT, QUIT or Ctrl-C, they get KILL only if this option is given
    /// [default: 5s, at most a quarter of the TTL or of run's --max-hold]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) kill_after: Option<Duration>,
    /// Which processes get the signals that are sent to quorlock. A prefork server (gunicorn, Celery, PostgreSQL) needs
    /// "command", because it ends its workers itself. A script that traps TERM without passing it on needs "group"
    #[arg(long, value_name = "TO", value_enum, default_value = "group")]
    pub(crate) signal: Option<Recipient>,
    /// Remove QUORLOCK_NODES and QUORLOCK_CREDENTIALS_COMMAND, and so the nodes' passwords, from the command's environment
    #[arg(long)]
    pub(crate) hide_nodes: bool,
    /// The command, after "--"
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// The help of `lead --signal`. Its default is [`Recipient::Service`], which has no name on the command line.
const SIGNAL_OF_LEAD: &str = "Which processes get the signals that are sent to quorlock. By default, a stop \
    reaches the service as it would without quorlock. runuser, and a script that traps TERM without passing it \
    on, need \"group\" if only quorlock gets the stop";

/// Run a service on one of several hosts at a time
///
/// Stands by until this process leads, also through outages. Then runs the command as `quorlock run` does. QUORLOCK_FENCING_TOKEN
/// contains the term: a number that is larger for every later leader.
///
/// If the lease is lost, the command is ended before another host can lead. quorlock then stands by again, and starts the command
/// anew in its next term. If the command ends by itself or after a signal, quorlock ends its remaining processes, resigns,
/// and exits with the command's code. So the service must stay in the foreground.
///
/// The service stops as it would without quorlock. TERM, INT and QUIT go to the command, unless it has got them too, as
/// from systemd. Ctrl-C and a signal to quorlock's process group also reach a service behind a script. If the command
/// ends after a stop, its children get TERM unless they have had the stop, and quorlock leads until they have ended.
///
/// Other signals go to the command alone. A standby ignores HUP, USR1 and USR2, but HUP ends one that was started in a
/// terminal.
#[derive(Debug, Args)]
#[command(after_help = exit::help::LEAD, mut_arg("signal", |signal| signal.default_value(None).help(SIGNAL_OF_LEAD)))]
pub(crate) struct Lead {
    /// The election's name
    #[arg(value_parser = parse_lock_name)]
    pub(crate) election: String,
    #[command(flatten)]
    pub(crate) existing: Existing,
    #[command(flatten)]
    pub(crate) times: LockTimes,
    /// The name by which `quorlock leader` knows this candidate [default: quorlock lead PROGRAM]
    #[arg(long, value_name = "NAME", env = "QUORLOCK_NAME")]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) contender: Contender,
    /// Answer HTTP probes on this address. /healthz has the status 200 while a quorum of nodes is in reach, and /leader while this
    /// process leads. Otherwise the status is 503
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = parse_listen_address)]
    pub(crate) listen: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) job: Supervised,
}

/// Hold a lock while standard input is open, for a program in any language
///
/// Acquires the lock, prints the event "acquired" as a line of JSON with the fencing token, and renews the lease. Releases the lock
/// when standard input ends, also because the program has died.
///
/// If the lease is lost or about to be, prints the event "lost": stop the work within its "valid_ms", and close standard input. Treat
/// the end of the output as a loss, too. Signals do not release the lock, unless standard input is a terminal.
#[derive(Debug, Args)]
#[command(after_help = exit::help::HOLD)]
pub(crate) struct Hold {
    /// The lock's name
    #[arg(value_parser = parse_lock_name)]
    pub(crate) resource: String,
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    #[command(flatten)]
    pub(crate) lock: Locking,
}

/// Acquire a lock, and leave it to later steps of a script
///
/// Prints a handle, and exits. Nothing renews the lock: it is held until its TTL is over, or until `quorlock release`. Any machine with
/// the handle can extend or release the lock. Keep the handle secret: it proves ownership.
#[derive(Debug, Args)]
#[command(after_help = exit::help::ACQUIRE)]
pub(crate) struct Acquire {
    /// The lock's name
    #[arg(value_parser = parse_lock_name)]
    pub(crate) resource: String,
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    #[command(flatten)]
    pub(crate) lock: Locking,
    /// Let the lease end after this time, however often it is extended
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) max_hold: Option<Duration>,
    /// Keep the lock for at least this time, at most the TTL, however early it is released
    #[arg(long, value_name = "DURATION", default_value = "0s", hide_default_value = true, value_parser = duration)]
    pub(crate) min_hold: Duration,
    /// Print a line for the shell to evaluate: QUORLOCK_HANDLE, QUORLOCK_RESOURCE, QUORLOCK_FENCING_TOKEN. After a failure,
    /// the line makes `eval` fail with the same exit code
    #[arg(long, conflicts_with = "json")]
    pub(crate) export: bool,
}

/// Keep a lock of `quorlock acquire` for another TTL
#[derive(Debug, Args)]
#[command(after_help = exit::help::EXTEND)]
pub(crate) struct Extend {
    #[command(flatten)]
    pub(crate) handle: Handle,
}

/// Release a lock of `quorlock acquire`
#[derive(Debug, Args)]
#[command(after_help = exit::help::RELEASE)]
pub(crate) struct Release {
    #[command(flatten)]
    pub(crate) handle: Handle,
}

/// The arguments of `extend` and `release`: a lock handle from `quorlock acquire`, and the nodes that store the lock.
#[derive(Debug, Args)]
pub(crate) struct Handle {
    /// The handle that `quorlock acquire` has printed. Set QUORLOCK_HANDLE instead to keep it out of the process list
    #[arg(env = HANDLE, hide_env_values = true)]
    handle: Option<String>,
    #[command(flatten)]
    pub(crate) existing: Existing,
    /// How long a node that was started or emptied gives no locks, as for acquire [default: 30s]
    #[arg(long, value_name = "DURATION", env = "QUORLOCK_GUARD_WINDOW", value_parser = duration)]
    pub(crate) guard_window: Option<Duration>,
    /// As [`Locking::is_connect_timeout_given`].
    #[arg(skip)]
    pub(crate) is_connect_timeout_given: bool,
}

impl Handle {
    /// Parses the handle. Fails with a usage error if the handle is missing or malformed.
    pub(crate) fn lease(&self) -> Result<DetachedLease, Failure> {
        // An empty `QUORLOCK_HANDLE` is treated as unset.
        match self.handle.as_deref().filter(|text| !text.is_empty()) {
            Some(text) => text.parse().map_err(Failure::usage),
            None => Err(Failure::usage(
                "no handle: give what `quorlock acquire` has printed, or set the variable QUORLOCK_HANDLE to it",
            )),
        }
    }
}

/// Which processes receive the signals that the CLI forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Recipient {
    /// The command and all processes that it has started, so that no part of a pipeline or script goes on
    Group,
    /// The command alone. A lost lease still ends all processes
    Command,
    /// The command. `process/stop.rs` decides who else gets TERM, INT and QUIT.
    #[value(skip)]
    Service,
}

/// Parses the name of a lock to take. A script or an env file from Windows leaves invisible characters in a
/// name, and its host would hold another lock than the other hosts. Stripping is no cure: hosts that all use
/// such a name would change it one by one during an upgrade.
fn parse_lock_name(name: &str) -> Result<String, String> {
    let problem = match name.chars().find(|c| c.is_control() || *c == '\u{feff}') {
        None => return Ok(name.to_owned()),
        Some('\r') => "a carriage return, as from a file with Windows line ends".to_owned(),
        Some('\n') => "a line break".to_owned(),
        Some('\t') => "a tab".to_owned(),
        Some('\u{feff}') => "a byte-order mark, as from the start of a file".to_owned(),
        Some(other) => format!("the control character U+{:04X}", u32::from(other)),
    };
    Err(format!(
        "the name contains {problem}, so this host may not share the lock with the others: remove that character. \
         If other hosts have it, too, rename the lock on all of them together, while it is free"
    ))
}
