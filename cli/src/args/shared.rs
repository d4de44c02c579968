//! Option groups that several subcommands include: which nodes to connect to, and how to acquire a lock.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use quorlock::cli::typed::{self, duration};
use quorlock::{MAX_HEAD_START, MAX_NOTE_BYTES, MAX_PERMITS};

use super::times::{LockTimes, Wait, parse_duration_in};
use super::variables::{
    ACKNOWLEDGED_BY, ADDRESS_MAP, CREDENTIALS_COMMAND, NODES, PASSWORD_FILE, SENTINEL_PASSWORD_FILE,
};

/// The nodes, and how to connect to them.
#[derive(Clone, Debug, Args)]
#[group(id = "nodes", multiple = true)]
pub(crate) struct Nodes {
    /// A node: redis://[[user]:password@]host[:port][/db]. For a Sentinel group, write redis-sentinel://host and the parameter
    /// sentinelServiceName=NAME; for a whole cluster, redis-cluster://host. Repeat it, or separate several by commas or blanks. The
    /// variable and the configuration file keep passwords out of the process list
    #[arg(long, visible_alias = "nodes", value_name = "URL,...", env = NODES)]
    pub(crate) node: Vec<String>,
    /// Read the nodes' password from this file, anew for each connection. The user name comes from the URL
    #[arg(
        long,
        value_name = "FILE",
        env = PASSWORD_FILE,
        conflicts_with = "credentials_command"
    )]
    pub(crate) password_file: Option<PathBuf>,
    /// Get the nodes' password from this command, which sh runs for each connection. Its first line is the password. A second line may
    /// say how long the password is valid, such as 15m; connections then authenticate again in time
    #[arg(long, value_name = "COMMAND", env = CREDENTIALS_COMMAND)]
    pub(crate) credentials_command: Option<String>,
    /// Read the sentinels' password from this file, anew for each connection. The user name comes from sentinelUsername in the URL
    #[arg(long, value_name = "FILE", env = SENTINEL_PASSWORD_FILE)]
    pub(crate) sentinel_password_file: Option<PathBuf>,
    /// Connect to REACHABLE where sentinels or a cluster announce ANNOUNCED, each as HOST:PORT. For forwarded ports and tunnels.
    /// Repeat it, or separate several by commas or blanks
    #[arg(long, value_name = "ANNOUNCED=REACHABLE", env = ADDRESS_MAP)]
    pub(crate) address_map: Vec<String>,
    /// Connect to any node that a change of the set names, with the first node's password and TLS settings
    #[arg(long, env = "QUORLOCK_FOLLOW_CHANGES")]
    pub(crate) follow_changes: bool,
    /// Use nodes that are new, restarted or emptied at once, although they may have forgotten locks that are still held. For
    /// development, CI, and locks that only save duplicate work. The parameter restart_guard=off in the nodes' URLs does the same
    #[arg(long, env = "QUORLOCK_NO_RESTART_GUARD")]
    pub(crate) no_restart_guard: bool,
    /// How long to wait until a quorum of nodes is connected. A longer --wait extends this time; a shorter one does not limit it
    #[arg(long, value_name = "DURATION", env = "QUORLOCK_CONNECT_TIMEOUT", default_value = "5s", value_parser = duration)]
    pub(crate) connect_timeout: Duration,
    /// Count a node's grants and renewals only once this many of its replicas have them. After a failover, locks
    /// stop until the new master has that many. For a master with a failover: give the
    /// number of all replicas that can be promoted. The user needs +wait
    #[arg(long, value_name = "N", env = ACKNOWLEDGED_BY, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) acknowledged_by: Option<u32>,
    /// How long the replicas of --acknowledged-by may take. A tenth of the TTL limits that, too
    #[arg(long, value_name = "DURATION", env = "QUORLOCK_ACKNOWLEDGED_WITHIN", default_value = "1s", value_parser = duration)]
    pub(crate) acknowledged_within: Duration,
    /// The CAs (PEM) to trust for rediss://, instead of the system's; or a server's own certificate, whatever name it shows.
    /// TLS files are read anew for each connection
    #[cfg(feature = "_tls")]
    #[arg(long, value_name = "FILE", env = super::variables::TLS_CA)]
    pub(crate) tls_ca: Option<PathBuf>,
    /// The name that the servers' certificates show, if it is not the host in their URLs
    #[cfg(feature = "_tls")]
    #[arg(long, value_name = "NAME", env = super::variables::TLS_SERVER_NAME)]
    pub(crate) tls_server_name: Option<String>,
    /// The client certificate (PEM). Needs --tls-key
    #[cfg(feature = "_tls")]
    #[arg(long, value_name = "FILE", env = super::variables::TLS_CERT)]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The client certificate's key (PEM)
    #[cfg(feature = "_tls")]
    #[arg(long, value_name = "FILE", env = super::variables::TLS_KEY)]
    pub(crate) tls_key: Option<PathBuf>,
}

/// The nodes and the key prefix, which together determine where locks and client registrations are stored.
#[derive(Clone, Debug, Args)]
pub(crate) struct Existing {
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    /// The prefix of the locks' keys
    #[arg(
        long,
        value_name = "PREFIX",
        env = "QUORLOCK_KEY_PREFIX",
        default_value = "quorlock:"
    )]
    pub(crate) key_prefix: String,
}

/// [`Existing`] plus the guard window. Subcommands that report whether a lock is free need the window to decide whether
/// a restarted node may be missing a held lock.
#[derive(Clone, Debug, Args)]
pub(crate) struct Inspected {
    #[command(flatten)]
    pub(crate) existing: Existing,
    /// The guard window of the clients: for so long, a restarted node may lack a held lock [default: 30s]
    #[arg(long, value_name = "DURATION", env = "QUORLOCK_GUARD_WINDOW", value_parser = duration)]
    pub(crate) guard_window: Option<Duration>,
}

/// How to acquire a lock.
#[derive(Debug, Args)]
pub(crate) struct Locking {
    #[command(flatten)]
    pub(crate) times: LockTimes,
    /// How long to wait for the lock: a duration, or "forever"; on the command line also a number of seconds. If it is given, the time
    /// for connecting and for the restart guard counts, too. It does not cut connecting short: that may take --connect-timeout, or this
    /// time if it is longer. An outage ends "forever" after a TTL, or 10s if that is longer (10m on a Sentinel group or a cluster)
    #[arg(
        short,
        long,
        visible_alias = "timeout",
        value_name = "DURATION",
        allow_negative_numbers = true,
        env = "QUORLOCK_WAIT",
        default_value = "10s"
    )]
    #[arg(value_parser = Wait::parse_with_seconds)]
    pub(crate) wait: Wait,
    /// Whether the user set `wait`, on the command line, in the environment or in the configuration file.
    #[arg(skip)]
    pub(crate) is_wait_given: bool,
    /// Whether the user set [`Nodes::connect_timeout`], on the command line, in the environment or in the configuration
    /// file.
    #[arg(skip)]
    pub(crate) is_connect_timeout_given: bool,
    /// When the arguments were parsed. An explicit `--wait` counts from this time, so it includes the time to connect.
    #[arg(skip = Instant::now())]
    pub(crate) started: Instant,
    /// How long to wait for nodes that are new, restarted or emptied (the restart guard), before --wait begins: a duration, or
    /// "forever". Without this option, --wait or --no-wait, the wait has no limit
    #[arg(long, value_name = "DURATION", env = "QUORLOCK_GUARD_WAIT", value_parser = Wait::parse)]
    pub(crate) guard_wait: Option<Wait>,
    /// Hold the lock as a reader: together with other readers, and never with a writer, which is any run without this option.
    /// QUORLOCK_READ_TOKEN is set instead of QUORLOCK_FENCING_TOKEN
    #[arg(short, long, conflicts_with = "permits")]
    pub(crate) shared: bool,
    /// Hold the lock alone. That is the default; the option is for command lines from flock(1)
    #[arg(short = 'x', short_alias = 'e', long, conflicts_with_all = ["shared", "permits"])]
    exclusive: bool,
    /// Use the name as a semaphore with N permits (1 to 256), and hold one of them. QUORLOCK_PERMIT is its number, from 0
    #[arg(long, value_name = "N", value_parser = parse_permits, allow_negative_numbers = true)]
    pub(crate) permits: Option<usize>,
    /// Try once, without waiting for the lock. Connecting may still take --connect-timeout. Nodes that refuse the connection are waited
    /// for only if that option or --guard-wait is given
    #[arg(short, long, visible_aliases = ["nonblock", "nb"], alias = "nonblocking", conflicts_with = "wait")]
    pub(crate) no_wait: bool,
    /// Exit with this code, instead of 75, if the lock is held by another client; also if the period is done (--once-per). With
    /// -E 0 and -q, a lock that is held prints no error
    #[arg(short = 'E', long, value_name = "CODE")]
    pub(crate) conflict_exit_code: Option<u8>,
    /// The name by which other clients and `quorlock locks` know this run. For run, the default is "quorlock run PROGRAM"
    #[arg(long, value_name = "NAME", env = "QUORLOCK_NAME")]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) contender: Contender,
    /// The prefix of the lock's key on the nodes. An empty one shares locks with other Redlock clients
    #[arg(
        long,
        value_name = "PREFIX",
        env = "QUORLOCK_KEY_PREFIX",
        default_value = "quorlock:"
    )]
    pub(crate) key_prefix: String,
    /// Acquire the lock without a fencing token, as other Redlock clients do. QUORLOCK_FENCING_TOKEN is then not set
    #[arg(long, env = "QUORLOCK_NO_FENCING", conflicts_with = "counter_retention")]
    pub(crate) no_fencing: bool,
}

/// The options that an acquire and a campaign have in common.
#[derive(Debug, Args)]
pub(crate) struct Contender {
    /// A text of at most 1 KB, such as an address or a job's ID, that `show`, `locks` and `leader` print while the lock is held
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, value_parser = parse_note)]
    pub(crate) note: String,
    /// Wait as if this process had arrived this much earlier. It never takes the lock from a holder
    #[arg(long, value_name = "DURATION", default_value = "0s", hide_default_value = true, value_parser = parse_head_start)]
    pub(crate) head_start: Duration,
}

fn parse_head_start(text: &str) -> Result<Duration, String> {
    parse_duration_in(text, Duration::ZERO..=MAX_HEAD_START, "0s to 365days")
}

fn parse_note(text: &str) -> Result<String, String> {
    match text.len() {
        0..=MAX_NOTE_BYTES => Ok(text.to_owned()),
        bytes => Err(format!(
            "the note has {bytes} bytes: use at most {MAX_NOTE_BYTES}"
        )),
    }
}

fn parse_permits(text: &str) -> Result<usize, String> {
    match typed::bare(text).parse() {
        Ok(permits) if (1..=MAX_PERMITS).contains(&permits) => Ok(permits),
        _ => Err(format!("use a number from 1 to {MAX_PERMITS}")),
    }
}
