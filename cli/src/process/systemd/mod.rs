//! Keeps systemd's notifications, watchdog and socket activation working for a command that is not its unit's main process.
//!
//! systemd accepts notifications only from the main process. So the command gets a socket of its own, and this process passes the
//! messages on. `socket.rs` receives them, and `relay.rs` decides what systemd is told.

mod relay;
mod socket;

use std::ffi::OsString;
use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, process};

use futures_util::stream::{BoxStream, StreamExt};
use sd_notify::NotifyState;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::output::report::escape_control_characters;
pub(crate) use relay::Phase;
use relay::Relay;
use socket::{Notification, Socket};

const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
const WATCHDOG_PID: &str = "WATCHDOG_PID";
const LISTEN_PID: &str = "LISTEN_PID";
/// The process that systemd has started. Versions before 248 do not set this variable.
const EXEC_PID: &str = "SYSTEMD_EXEC_PID";
/// How long the last notifications may delay the exit, if systemd does not read them.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Each item is a new obstacle, or `None` once the obstacle is gone.
pub(crate) type Obstacles = BoxStream<'static, Option<String>>;

/// The link to the service manager. It does nothing if systemd's variables are not set.
#[derive(Debug)]
pub(crate) struct Systemd {
    phase: watch::Sender<Phase>,
    socket: Option<Arc<Socket>>,
    task: Option<AbortOnDropHandle<()>>,
}

impl Systemd {
    /// Starts to serve systemd. `outlives_command` says that the unit may go on after the command has stopped. `obstacles` yields
    /// what keeps this process from connecting, for the unit's status.
    pub(crate) fn start(outlives_command: bool, obstacles: Obstacles) -> Systemd {
        let (phase, phases) = watch::channel(Phase::Acquiring);
        // `sd_notify` cannot reach an abstract socket.
        let is_managed = env::var_os(NOTIFY_SOCKET).is_some_and(|socket| Path::new(&socket).is_absolute());
        // The relay cannot pass file descriptors on, so a unit that stores them keeps systemd's socket.
        // The relay then misses the command's `READY=1`, and feeds the watchdog for the whole start time.
        let bound = (is_managed && env::var_os("FDSTORE").is_none()).then(Socket::bind);
        let bound = bound.transpose().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot create a socket in the temporary directory, so systemd may ignore the command's notifications: set RuntimeDirectory or NotifyAccess=all");
            None
        });
        let socket = bound.map(Arc::new);
        let mut relay = Relay::new(outlives_command, sd_notify::watchdog_enabled(), Instant::now());
        relay.is_main_process = is_main_process();
        let task = is_managed.then(|| tokio::spawn(serve(relay, socket.clone(), phases, obstacles)));
        Systemd {
            phase,
            socket,
            task: task.map(AbortOnDropHandle::new),
        }
    }

    /// Sends the last notifications before this process exits. If `may_be_skip` and no command has run, the unit becomes ready.
    pub(crate) async fn finish(self, may_be_skip: bool) {
        // A skipped step of a service's start script does not make the service ready.
        if may_be_skip && is_main_process() && *self.phase.borrow() == Phase::Acquiring {
            self.enter(Phase::Skipped);
        }
        drop(self.phase);
        if let Some(task) = self.task {
            let _ = timeout(FLUSH_TIMEOUT, task).await;
        }
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// Returns the changes to the command's environment. `None` removes a variable.
    pub(crate) fn variables(&self) -> Vec<(&str, Option<&str>)> {
        let mut variables = Vec::new();
        if let Some(path) = self.socket.as_ref().and_then(|socket| socket.path().to_str()) {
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

fn is_main_process() -> bool {
    env::var_os(EXEC_PID).is_none() || names_this_process(EXEC_PID)
}

fn names_this_process(variable: &str) -> bool {
    env::var(variable).is_ok_and(|pid| pid.parse() == Ok(process::id()))
}

/// Sends all notifications, one after the other, until `phases` is closed and no notification is left.
async fn serve(
    mut relay: Relay,
    socket: Option<Arc<Socket>>,
    mut phases: watch::Receiver<Phase>,
    obstacles: Obstacles,
) {
    let mut obstacles = obstacles.fuse();
    let mut until_closed = phases.clone();
    loop {
        let next_tick = relay.next_tick();
        let messages = tokio::select! {
            biased;
            Ok(()) = phases.changed() => relay.enter(*phases.borrow_and_update(), Instant::now()),
            () = sleep_until(next_tick.unwrap_or_else(Instant::now)), if next_tick.is_some() => relay.tick(Instant::now()),
            Notification { text, sender } = receive(socket.as_deref()) => relay.pass_on(&text, sender, Instant::now()),
            Some(obstacle) = obstacles.next() => relay.set_obstacle(obstacle.as_deref().map(escape_control_characters)),
            () = closed(&mut until_closed) => return,
        };
        for message in messages {
            send(message).await;
        }
    }
}

async fn closed(phases: &mut watch::Receiver<Phase>) {
    while phases.changed().await.is_ok() {}
}

/// Sends `message` on another thread. The call blocks while systemd's queue is full, which must not delay a renewal.
async fn send(message: String) {
    let notify = move || sd_notify::notify(&[NotifyState::Custom(&message)]);
    if let Ok(Err(error)) = spawn_blocking(notify).await {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

/// Returns the command's next notification. Never returns if there is no socket, or if the socket fails.
async fn receive(socket: Option<&Socket>) -> Notification {
    if let Some(socket) = socket {
        match socket.receive().await {
            Ok(notification) => return notification,
            Err(error) => tracing::warn!(%error, "cannot read the command's notifications for systemd"),
        }
    }
    pending().await
}
