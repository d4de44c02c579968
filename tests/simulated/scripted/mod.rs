//! Tests of the protocol against simulated nodes, on tokio's paused clock: each test decides when every answer comes, and
//! compares moments exactly.

pub(crate) mod acquiring;
mod changing;
mod cleaning;
pub(crate) mod holding;
mod lock_script;
mod nodes;
pub(crate) mod observing;
pub(crate) mod waiting;
