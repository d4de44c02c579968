//! The tool's connect timeout in tests. On a busy machine, a debug build can need more than the default of 5 s.

use std::cell::Cell;

use tokio::process::Command;

pub(super) const VARIABLE: &str = "QUORLOCK_CONNECT_TIMEOUT";

thread_local! {
    /// Each test has a thread of its own.
    static KEEPS_DEFAULT: Cell<bool> = const { Cell::new(false) };
}

/// Leaves the connect timeout unset for the commands that this test starts from now on.
///
/// A test needs that if it waits for the timeout, or if the timeout comes from a configuration file. Also, only
/// without the setting does a single attempt fail at once on a refused port, and does `release` outlast an outage.
pub(crate) fn keep_default_connect_timeout() {
    KEEPS_DEFAULT.set(true);
}

/// Gives the tool a generous connect timeout, which an option on its command line still overrides. A command
/// may wait for two such timeouts, which must fit into the tests' patience.
pub(super) fn lengthen(command: &mut Command) {
    if !KEEPS_DEFAULT.get() {
        command.env(VARIABLE, "20s");
    }
}
