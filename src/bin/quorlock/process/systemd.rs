//! Keeps systemd's notifications, watchdog and socket activation working for a command that is not its unit's main process.
//!
//! systemd accepts notifications only from the main process. So the command gets a socket of its own, and this process passes the
//! messages on. While no command runs, this process feeds the watchdog.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::future::pending;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io, process};

use sd_notify::NotifyState;
use tempfile::TempDir;
use tokio::net::UnixDatagram;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
const WATCHDOG_PID: &str = "WATCHDOG_PID";
const LISTEN_PID: &str = "LISTEN_PID";
/// The longest notification that systemd accepts.
const MAX_MESSAGE_BYTES: usize = 4_096;

/// What this process is doing, as far as systemd needs to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No command runs: this process connects, acquires or releases.
    Busy,
    /// `lead` waits for its term, which counts as ready.
    StandingBy,
    /// The command runs, and must feed the watchdog itself.
    Running,
}

/// The link to the service manager. It does nothing if systemd's variables are not set.
#[derive(Debug)]
pub(crate) struct Systemd {
    phase: watch::Sender<Phase>,
    /// The command's socket, and its folder.
    relay: Option<(PathBuf, TempDir)>,
    _task: Option<AbortOnDropHandle<()>>,
}

impl Systemd {
    /// Starts to serve systemd. `outlives_command` says that the unit may go on after the command has stopped.
    pub(crate) fn start(outlives_command: bool) -> Systemd {
        let (phase, phases) = watch::channel(Phase::Busy);
        // `sd_notify` cannot reach an abstract socket.
        let is_managed = env::var_os(NOTIFY_SOCKET).is_some_and(|socket| Path::new(&socket).is_absolute());
        // The relay cannot pass file descriptors on, so a unit that stores them keeps systemd's socket.
        let bound = (is_managed && env::var_os("FDSTORE").is_none()).then(bind);
        let bound = bound.transpose().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot create a socket in the temporary folder, so the command's notifications need NotifyAccess=all");
            None
        });
        let (socket, relay) = bound.unzip();
        let task = is_managed.then(|| tokio::spawn(serve(socket, phases, outlives_command)));
        Systemd {
            phase,
            relay,
            _task: task.map(AbortOnDropHandle::new),
        }
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// Returns the changes to the command's environment. `None` removes a variable.
    pub(crate) fn variables(&self) -> Vec<(&str, Option<&str>)> {
        let mut variables = Vec::new();
        if let Some(path) = self.relay.as_ref().and_then(|(path, _)| path.to_str()) {
            variables.push((NOTIFY_SOCKET, Some(path)));
        }
        // Without this variable, the watchdog is meant for any process.
        if names_this_process(WATCHDOG_PID) {
            variables.push((WATCHDOG_PID, None));
        }
        if names_this_process(LISTEN_PID) {
            variables.push(("LISTEN_PIDFDID", None));
        }
        variables
    }
}

/// Returns `command`, changed so that it takes over the sockets that systemd has passed to this process. `LISTEN_PID` must be the
/// command's pid, which only the new process knows, so a shell sets the variable and then becomes the command.
pub(crate) fn with_sockets(command: &[OsString]) -> Vec<OsString> {
    if !names_this_process(LISTEN_PID) {
        return command.to_vec();
    }
    let shell = ["/bin/sh", "-c", "export LISTEN_PID=$$; exec \"$0\" \"$@\""].map(OsString::from);
    [&shell, command].concat()
}

fn names_this_process(variable: &str) -> bool {
    env::var(variable).is_ok_and(|pid| pid.parse() == Ok(process::id()))
}

/// Creates the command's socket. A service may change its user, so the socket is open to every process that knows its secret name.
fn bind() -> io::Result<(UnixDatagram, (PathBuf, TempDir))> {
    let folder = tempfile::Builder::new()
        .prefix("quorlock-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()?;
    let (_, random) = Uuid::new_v4().as_u64_pair();
    // The system lists the name under which a socket was bound, so the secret name is a later one.
    let (listed, secret) = (
        folder.path().join("notify"),
        folder.path().join(format!("{random:x}")),
    );
    let socket = UnixDatagram::bind(&listed)?;
    fs::rename(&listed, &secret)?;
    fs::set_permissions(&secret, Permissions::from_mode(0o666))?;
    fs::set_permissions(&folder, Permissions::from_mode(0o711))?;
    Ok((socket, (secret, folder)))
}

/// Sends all notifications, one after the other.
async fn serve(socket: Option<UnixDatagram>, mut phases: watch::Receiver<Phase>, outlives_command: bool) {
    // Often, so that a command that starts has most of a period left.
    let interval = sd_notify::watchdog_enabled().map(|period| period / 4);
    let mut next_feed = Instant::now();
    let mut phase = Phase::Busy;
    loop {
        let states = tokio::select! {
            biased;
            Ok(()) = phases.changed() => {
                phase = *phases.borrow_and_update();
                match phase {
                    Phase::StandingBy => vec![NotifyState::Ready, NotifyState::Status("standing by")],
                    Phase::Running if outlives_command => vec![NotifyState::Status("leading")],
                    _ => continue,
                }
            }
            () = sleep_until(next_feed), if interval.is_some() && phase != Phase::Running => {
                next_feed = Instant::now() + interval.unwrap_or(Duration::ZERO);
                vec![NotifyState::Watchdog]
            }
            message = receive(socket.as_ref()) => {
                let lines = Vec::from_iter(message.lines().filter(|line| is_passed_on(line, outlives_command)));
                if !lines.is_empty() {
                    let text = lines.join("\n");
                    send(move || sd_notify::notify(&[NotifyState::Custom(&text)])).await;
                }
                continue;
            }
        };
        send(move || sd_notify::notify(&states)).await;
    }
}

/// Calls `notify` on another thread. The call blocks while systemd's queue is full, which must not delay a renewal.
async fn send(notify: impl FnOnce() -> io::Result<()> + Send + 'static) {
    if let Ok(Err(error)) = spawn_blocking(notify).await {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

/// Returns the command's next notification. Never returns if there is no socket, or if the socket fails.
async fn receive(socket: Option<&UnixDatagram>) -> String {
    let mut bytes = [0; MAX_MESSAGE_BYTES];
    if let Some(socket) = socket {
        match socket.recv(&mut bytes).await {
            Ok(length) => return String::from_utf8_lossy(&bytes[..length]).into_owned(),
            Err(error) => tracing::warn!(%error, "cannot read the command's notifications for systemd"),
        }
    }
    pending().await
}

fn is_passed_on(line: &str, outlives_command: bool) -> bool {
    match line.split_once('=').map(|(name, _)| name) {
        // This process must stay the main one, and the file descriptor of a barrier ends here.
        Some("MAINPID" | "MAINPIDFD" | "MAINPIDFDID" | "BARRIER") => false,
        // systemd would end a unit that has only lost its term.
        Some("STOPPING") => !outlives_command,
        _ => true,
    }
}
