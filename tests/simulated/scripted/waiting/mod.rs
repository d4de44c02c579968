//! Waiting for a lock that is held.

pub(crate) mod announcing;
pub(crate) mod contention;
pub(crate) mod crowd;
mod faults;
mod order;
mod outsiders;
pub(crate) mod queueing;
pub(crate) mod sharing;
mod turns;
pub(crate) mod worlds;
