//! Parses the command line, and fills in the remaining options from environment variables and the configuration file.
//!
//! * `command_line.rs`: the entry point, which parses the arguments and applies the settings.
//! * `definition.rs`: the variants of the clap definition for parsing and for documentation.
//! * `setting.rs`: a value for one option, from an environment variable or the configuration file.
//! * `layers.rs`: decides which source takes precedence.
//! * `file.rs`: finds and parses the configuration file.
//! * `tls.rs`: refuses TLS settings if no URL uses TLS.
//! * `warnings.rs`: warns about settings that are probably mistakes.
//! * `usage.rs`: reports an invalid command line.
//! * `separator.rs`: suggests a missing `--` before the child command, and what to write for flock's options.
//! * `help.rs`: the layout of `-h` and `--help`.
//! * `reference.rs`: a test that generates `docs/reference/tool/options.md`.

pub(crate) mod command_line;
pub(crate) mod definition;
mod file;
mod help;
mod layers;
// The generated page includes the TLS options, which exist only with the `tls` feature.
#[cfg(all(test, feature = "_tls"))]
mod reference;
mod separator;
mod setting;
#[cfg(feature = "_tls")]
mod tls;
pub(crate) mod usage;
mod warnings;
