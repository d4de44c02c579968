//! How the CLI terminates: with an exit code, or by re-raising SIGINT or SIGQUIT.
//!
//! A shell aborts a script or loop on Ctrl-C only if the foreground process dies of the signal. After a normal exit,
//! even with code 130, the script continues. So the CLI re-raises the signal after it has cleaned up.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rustix::process::{Resource, Rlimit, Signal, getpid, kill_current_process_group, setrlimit};

use crate::exit::{self, Failure};

/// The way in which this process will terminate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Exit with this code.
    Code(u8),
    /// Exit with the code of a child process that caught Ctrl-C. The child owned the terminal, so the calling shell did
    /// not receive the SIGINT: send SIGINT to this process group before exiting.
    Caught(u8),
    /// Die of SIGINT or SIGQUIT. After a normal exit, the calling shell would continue its script or loop.
    Interrupt {
        signal: Signal,
        /// Whether to send the signal to the whole process group. Set if the child process owned the terminal, because
        /// the calling shell then did not receive the signal.
        is_for_group: bool,
    },
}

impl End {
    /// Returns how to terminate after this process received `signal`.
    pub(crate) fn by(signal: Signal) -> End {
        End::of_command(signal.as_raw(), false)
    }

    /// Returns how to terminate after the child process was killed by signal `number`.
    pub(crate) fn of_command(number: i32, had_terminal: bool) -> End {
        match Signal::from_named_raw(number) {
            Some(signal @ (Signal::INT | Signal::QUIT)) => End::Interrupt {
                signal,
                is_for_group: had_terminal,
            },
            _ => End::Code(exit::by_signal(number)),
        }
    }

    /// Returns whether the child process died of SIGINT or SIGQUIT while it had the terminal. The user has then
    /// stopped it with a key, and the calling shell reports that.
    pub(crate) fn is_from_terminal(self) -> bool {
        matches!(self, End::Interrupt { is_for_group, .. } if is_for_group)
    }

    /// Returns the exit code as a shell reports it.
    pub(crate) fn code(self) -> u8 {
        match self {
            End::Code(code) | End::Caught(code) => code,
            End::Interrupt { signal, .. } => exit::by_signal(signal.as_raw()),
        }
    }

    /// Kills this process for [`End::Interrupt`]. Otherwise returns the exit code for `main` to return.
    pub(crate) fn exit(self) -> ExitCode {
        let code = match self {
            End::Code(code) => code,
            End::Caught(code) => {
                // This process survives the signal, because its handler is still installed.
                let _ = kill_current_process_group(Signal::INT);
                code
            }
            End::Interrupt { signal, is_for_group } => {
                die_of_signal(signal, is_for_group);
                exit::by_signal(signal.as_raw())
            }
        };
        ExitCode::from(code)
    }
}

/// Makes each of `signals` end this process with 128+n if it is PID 1, to which the kernel applies no default action. Like that
/// action, the handler skips all cleanup, so it also works during a blocking call.
pub(crate) fn exit_as_pid_1_on(signals: impl Iterator<Item = Signal>) -> Result<(), Failure> {
    if !getpid().is_init() {
        return Ok(());
    }
    for number in signals.map(Signal::as_raw) {
        let always = Arc::new(AtomicBool::new(true));
        signal_hook::flag::register_conditional_shutdown(number, exit::by_signal(number).into(), always)
            .map_err(|error| Failure::system("listen to signals", &error))?;
    }
    Ok(())
}

/// Kills this process with `signal`. Returns only if this process is PID 1, as in a container, because the kernel does
/// not apply default signal actions to PID 1.
fn die_of_signal(signal: Signal, is_for_group: bool) {
    if is_for_group {
        // This process survives the signal, because its handler is still installed.
        let _ = kill_current_process_group(signal);
    }
    if getpid().is_init() {
        return;
    }
    // Disable core dumps: a dump of this process would be mistaken for a dump of the child process.
    let no_core_dump = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    let _ = setrlimit(Resource::Core, no_core_dump);
    let _ = signal_hook::low_level::emulate_default_handler(signal.as_raw());
}
