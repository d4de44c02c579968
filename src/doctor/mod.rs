//! Finds what makes a set of nodes unfit for locks.
//!
//! Entry point: `check_up.rs`. It gathers facts through a manager, and through `examination.rs`, which asks each server directly.
//! `judge/` turns the facts into findings.

pub(crate) mod check_up;
mod examination;
mod judge;

pub use judge::Deployment;
