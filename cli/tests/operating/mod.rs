//! The operators' commands.

pub(crate) mod exporter;
mod foreign_keys;
pub(crate) mod holders;
mod jobs;
mod long_keys;
mod own_window;
mod partitions;
mod replicas;
mod resharding;
pub(crate) mod status;
pub(crate) mod top;
mod uncertainty;
mod waiters;
pub(crate) mod window;
