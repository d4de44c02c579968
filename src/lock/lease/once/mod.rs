//! Marks work as done on the nodes, under a lease: for a period (`period.rs`, L5), or for an occurrence (`occurrence.rs`, L6).
//! `doubts.rs` finds wrong clocks and zones (L8).

mod doubts;
pub(crate) mod occurrence;
pub(crate) mod period;
