//! All that the tool prints.
//!
//! | file | job |
//! |---|---|
//! | `out.rs` | results, on standard output |
//! | `report.rs`, `event/` | events, on standard error and without blocking |
//! | `log.rs`, `progress.rs`, `question.rs` | the library's log; a progress bar; a question to the user |
//! | `stream.rs` | standard streams in non-blocking mode |
//! | `format.rs`, `holder.rs` | times and numbers; a lock's holder |

pub(crate) mod event;
pub(crate) mod format;
pub(crate) mod holder;
pub(crate) mod http;
pub(crate) mod log;
pub(crate) mod out;
pub(crate) mod progress;
pub(crate) mod question;
pub(crate) mod report;
pub(crate) mod stream;
