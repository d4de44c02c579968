//! Turns options into a manager: its nodes (`nodes.rs`), their passwords (`credentials.rs`), and how it locks (`locking.rs`).

pub(crate) mod credentials;
pub(crate) mod guard;
pub(crate) mod locking;
pub(crate) mod nodes;
