//! The child process, its signals and its terminal. Nothing here knows of locks.
//!
//! | file | job |
//! |---|---|
//! | `job.rs`, `command.rs` | the running command; its start |
//! | `group.rs`, `orphans.rs` | its processes; those whose parent has ended |
//! | `reaper.rs` | a second process that ends the command if this one cannot |
//! | `signals.rs`, `suspension.rs`, `witness.rs` | signals to this process; Ctrl-Z; Ctrl-C |
//! | `terminal.rs` | the terminal's foreground |

pub(crate) mod command;
pub(crate) mod group;
pub(crate) mod job;
pub(crate) mod orphans;
pub(crate) mod reaper;
pub(crate) mod signals;
pub(crate) mod suspension;
pub(crate) mod terminal;
pub(crate) mod witness;
