//! The caller's own guard window, which `window` and `members change` take as that of all clients.

use std::fmt::Display;
use std::time::Duration;

use super::locking::LIBRARY_DEFAULT_GUARD_WINDOW;
use crate::args::origins;
use crate::exit::{self, Failure};
use crate::output::format::one_word;

/// Returns the guard window that the clients are assumed to have as their own setting. A value from the
/// configuration file says nothing about programs, because they do not read that file.
pub(crate) fn of_clients(guard_window: Option<Duration>) -> Duration {
    guard_window
        .filter(|_| !origins::is_from_file("QUORLOCK_GUARD_WINDOW"))
        .unwrap_or(LIBRARY_DEFAULT_GUARD_WINDOW)
}

/// Returns the failure of a command that the library has refused because the caller lacks this guard window.
pub(crate) fn is_lacking(error: &impl Display, window: Duration) -> Failure {
    Failure::new(
        exit::MISCONFIGURED,
        format!(
            "{error}: in the variable, or as --guard-window {}. The configuration file does not count, because \
             programs do not read it",
            one_word(window)
        ),
    )
}
