//! Marks work as done on the nodes, under a lease: for a period (`period.rs`, L5), or for an occurrence (`occurrence.rs`, L6).

pub(crate) mod occurrence;
pub(crate) mod period;
