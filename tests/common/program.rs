//! Commands that run the tool, without the developer's settings.

use std::ffi::OsStr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2};
use tokio::process::Command;

/// Returns a program that runs the tool. The developer's own settings do not reach it.
pub fn program(name: impl AsRef<OsStr>, urls: &[String]) -> Command {
    let mut command = Command::new(name);
    isolate(&mut command);
    command.kill_on_drop(true);
    if !urls.is_empty() {
        command.env("QUORLOCK_NODES", urls.join(", "));
    }
    command
}

/// Keeps the developer's variables, configuration files and ignored signals from a command.
pub fn isolate(command: &mut Command) {
    unignore_signals();
    for (name, _) in std::env::vars_os() {
        // This one chooses the server to test with.
        if name.to_string_lossy().starts_with("QUORLOCK_") && name != "QUORLOCK_REDIS_SERVER" {
            command.env_remove(name);
        }
    }
    command.env("QUORLOCK_CONFIG", "/dev/null");
    // Tests count on a lock being on all nodes, also on a busy machine.
    command.env("QUORLOCK_CONNECT_GRACE", "250ms");
}

/// A script's background job ignores INT and QUIT, `nohup` ignores HUP, and children inherit that. They do not inherit a handler,
/// so this installs one that does what the default does.
fn unignore_signals() {
    static DONE: Once = Once::new();
    DONE.call_once(|| {
        for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2] {
            signal_hook::flag::register_conditional_default(signal, Arc::new(AtomicBool::new(true))).unwrap();
        }
    });
}
