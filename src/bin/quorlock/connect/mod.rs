//! Builds a `Redlock` client from the command-line options.
//!
//! | file | job |
//! |---|---|
//! | `nodes.rs` | parses node URLs, applies TLS options, and connects |
//! | `credentials.rs` | reads Redis passwords from a file or a shell command |
//! | `locking.rs` | applies the options for acquiring a lock |
//! | `guard.rs` | warnings and advice about the restart guard |

pub(crate) mod credentials;
pub(crate) mod guard;
pub(crate) mod locking;
pub(crate) mod nodes;
