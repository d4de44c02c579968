//! The default guard window, the rule that every client needs a longer window as its own setting, and the advice
//! that follows from that rule (M8).

use std::time::Duration;

use crate::sys::text::one_word;

/// The default guard window: the longest lease TTL that clients may use. A node that may have lost locks grants none for at least this long
/// (M2).
pub(crate) const DEFAULT_GUARD_WINDOW: Duration = Duration::from_secs(30);

/// Returns whether `window` is long, and a caller whose own guard window is `own_window` lacks it. A window of
/// up to the default length needs no setting, because a client without any setting already waits that long.
pub(crate) fn lacks_long_window(own_window: Duration, window: Duration) -> bool {
    window > own_window.max(DEFAULT_GUARD_WINDOW)
}

/// Says why a stored guard window is not enough, and which setting the clients need.
pub fn advice_on_own_window(window: Duration) -> String {
    format!(
        "nodes can lose a stored guard window, and a lock could then get a second holder: give every client of \
         this key prefix QUORLOCK_GUARD_WINDOW={}, or the builder's guard_window",
        one_word(window)
    )
}

/// Returns the command that stores `window`. It also works in a shell that lacks the clients' variable.
pub fn command_to_store_window(window: Duration) -> String {
    let word = one_word(window);
    if window > DEFAULT_GUARD_WINDOW {
        format!("quorlock window {word} --guard-window {word}")
    } else {
        format!("quorlock window {word}")
    }
}
