//! Chooses, causes and repairs the faults of a trial.

pub(crate) mod event;
pub(crate) mod fault;
pub(crate) mod injector;
pub(crate) mod node_faults;
