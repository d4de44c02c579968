//! What is measured.

pub(crate) mod blocked;
pub(crate) mod contention;
pub(crate) mod faults;
pub(crate) mod idle;
pub(crate) mod wake_ups;
