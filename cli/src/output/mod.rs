//! Everything that the CLI prints or serves.
//!
//! | file | job |
//! |---|---|
//! | `out.rs` | prints results on stdout |
//! | `event/` | the events that the CLI reports while it runs, as text and as JSON |
//! | `report.rs` | writes events to stderr without blocking the caller |
//! | `log.rs` | turns `tracing` log records into events |
//! | `progress.rs` | a progress bar on stderr |
//! | `scanning.rs` | shows that bar during a long scan |
//! | `question.rs` | a yes/no confirmation prompt |
//! | `stream.rs` | blocking I/O on standard streams that may be in non-blocking mode |
//! | `format.rs` | formats times, durations, counts and JSON lines |
//! | `expiry.rs` | finds the keys that matter to an inspected lock, and when they expire |
//! | `holder.rs` | formats an inspected lock and its holders |
//! | `http.rs` | a small HTTP server for metrics and health checks |

pub(crate) mod event;
pub(crate) mod expiry;
pub(crate) mod format;
pub(crate) mod holder;
pub(crate) mod http;
pub(crate) mod log;
pub(crate) mod out;
pub(crate) mod progress;
pub(crate) mod question;
pub(crate) mod report;
pub(crate) mod scanning;
pub(crate) mod stream;
