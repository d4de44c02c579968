//! Makes the command's process group the terminal's foreground group, and takes the foreground back
//! afterwards.
//!
//! Only the foreground process group may read the terminal, and only that group receives Ctrl-C and Ctrl-Z.

use std::fs::File;
use std::io::{IsTerminal, stdin, stdout};

use nix::sys::signal as mask;
use rustix::process::{Pid, Signal, getpgrp};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr, tcsetpgrp};

use super::signals;

/// The controlling terminal of this process.
#[derive(Debug)]
pub(crate) struct Terminal {
    tty: File,
    own_group: Pid,
    /// Whether to hand the foreground to the command whenever this process group has the foreground.
    is_wanted: bool,
    /// Whether the foreground is currently handed to the command.
    is_lent: bool,
    /// The terminal modes (echo, raw input, ...) from before the command got the foreground.
    saved_modes: Option<Termios>,
}

impl Terminal {
    /// Opens the controlling terminal. `None` if there is none.
    pub(crate) fn open() -> Option<Terminal> {
        Some(Terminal {
            tty: File::options().read(true).write(true).open("/dev/tty").ok()?,
            own_group: getpgrp(),
            // In a pipeline (`quorlock run … | less`), the other programs need the foreground too, so the
            // command gets it only after the kernel has stopped the command for using the terminal. An
            // ignored SIGINT means that a script started this process with `&`; that script keeps the
            // terminal.
            is_wanted: stdin().is_terminal() && stdout().is_terminal() && !signals::is_ignored(Signal::INT),
            is_lent: false,
            saved_modes: None,
        })
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// Returns whether this process's group has the foreground, and so receives Ctrl-C.
    pub(crate) fn has_foreground(&self) -> bool {
        tcgetpgrp(&self.tty) == Ok(self.own_group)
    }

    /// Makes `group` the foreground group, if this process's group has the foreground. Returns whether it did.
    pub(crate) fn lend(&mut self, group: Pid) -> bool {
        if !self.has_foreground() {
            return false;
        }
        self.saved_modes = tcgetattr(&self.tty).ok();
        self.is_lent = tcsetpgrp(&self.tty, group).is_ok();
        self.is_wanted |= self.is_lent;
        self.is_lent
    }

    /// Takes the foreground back from the command, and returns whether the command had it. `restore_modes`
    /// also restores the terminal modes, which a killed command had no chance to do.
    pub(crate) fn take_back(&mut self, restore_modes: bool) -> bool {
        if !std::mem::take(&mut self.is_lent) {
            return false;
        }
        // `tcsetpgrp` from a background process group raises SIGTTOU, unless that signal is blocked.
        signals::with_blocked(mask::Signal::SIGTTOU.into(), || {
            let _ = tcsetpgrp(&self.tty, self.own_group); // fails if the terminal is gone
            if restore_modes && let Some(saved_modes) = &self.saved_modes {
                let _ = tcsetattr(&self.tty, OptionalActions::Drain, saved_modes);
            }
        });
        true
    }
}
