//! Builds a `Redlock` client from the command-line options.
//!
//! | file | job |
//! |---|---|
//! | `nodes.rs` | parses node URLs, applies TLS options, and connects |
//! | `credentials.rs` | reads Redis passwords from a file or a shell command |
//! | `shell.rs` | runs that shell command |
//! | `password_files.rs` | reports password files that are missing at the start |
//! | `hints.rs` | adds rejected passwords, ignored settings and the places of settings to an error |
//! | `locking.rs` | applies the options for acquiring a lock |
//! | `late_nodes.rs` | waits for the nodes that are still connecting |
//! | `guard.rs` | warnings and advice about the restart guard |
//! | `own_window.rs` | whether the caller has a long guard window as its own setting |

pub(crate) mod credentials;
pub(crate) mod guard;
pub(crate) mod hints;
pub(crate) mod late_nodes;
pub(crate) mod locking;
pub(crate) mod nodes;
pub(crate) mod own_window;
pub(crate) mod password_files;
pub(crate) mod shell;
