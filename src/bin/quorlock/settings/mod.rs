//! Completes the command line from variables and the configuration file.
//!
//! `layers.rs` decides which source counts. `setting.rs` is one option with its variable and key, and `file.rs` reads the file.
//! `usage.rs` answers wrong command lines, with the tip of `separator.rs`. `help.rs` lays out the help, and `reference.rs` generates the
//! page of options.

pub(crate) mod file;
mod help;
pub(crate) mod layers;
// Without `tls`, some options are missing.
#[cfg(all(test, feature = "tls"))]
mod reference;
mod separator;
pub(crate) mod setting;
pub(crate) mod usage;
