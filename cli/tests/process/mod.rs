//! The command's processes: signals, the terminal, and their end.

mod container;
#[cfg(target_os = "linux")]
mod endings;
mod fatal_signals;
pub(crate) mod interrupts;
#[cfg(target_os = "linux")]
mod killed;
pub(crate) mod losing;
pub(crate) mod overlapping;
mod reports;
pub(crate) mod signals;
#[cfg(target_os = "linux")]
mod start_scripts;
#[cfg(target_os = "linux")]
mod stops;
mod streams;
pub(crate) mod suspending;
mod systemd;
