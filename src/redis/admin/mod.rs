//! Requests of operators. No acquire, renewal or release passes through here.
//!
//! `inspection.rs` reads locks, `registrations.rs` the lists of nodes in use. `change.rs` is a node's part in a change of the set.
//! `marks.rs` lists and deletes marks. `write_probe.rs` tests whether a node accepts writes.

pub(crate) mod change;
pub(crate) mod inspection;
pub(crate) mod marks;
pub(crate) mod registrations;
pub(crate) mod write_probe;
