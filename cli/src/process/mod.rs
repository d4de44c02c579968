//! Runs the user's command as a child process, with job control. This module is independent of locks.
//!
//! | file | job |
//! |---|---|
//! | `job.rs` | the running command: exit status, signal forwarding, suspend and resume |
//! | `command.rs` | spawns the command, and explains why spawning failed |
//! | `group.rs` | finds and signals the command's process group and descendants |
//! | `procfs.rs` | reads processes from `/proc` |
//! | `orphans.rs` | adopts and reaps processes whose parent has exited |
//! | `reaper.rs` | a watchdog process that stops the command if this process dies or stalls |
//! | `signals.rs` | receives the signals sent to this process |
//! | `held_stops.rs` | holds a service's stop signals back, and finds out who else has got them |
//! | `idle.rs` | a helper process in which signals stay pending |
//! | `stop.rs` | decides which processes of a service get a stop signal |
//! | `suspension.rs` | suspends this process on Ctrl-Z |
//! | `ctrl_c.rs` | a helper process that detects Ctrl-C while the command has the terminal |
//! | `systemd/` | passes systemd's notifications, watchdog and sockets between systemd and the command |
//! | `terminal.rs` | makes the command the terminal's foreground process group |

pub(crate) mod command;
pub(crate) mod ctrl_c;
pub(crate) mod group;
mod held_stops;
mod idle;
pub(crate) mod job;
pub(crate) mod orphans;
mod procfs;
pub(crate) mod reaper;
pub(crate) mod signals;
mod stop;
pub(crate) mod suspension;
pub(crate) mod systemd;
pub(crate) mod terminal;
