//! The commands that hold a lock.

pub(crate) mod detached;
mod failed_reads;
pub(crate) mod first_lock;
mod init;
pub(crate) mod leading;
mod long_keys;
mod long_ttls;
mod marks;
pub(crate) mod occurrences;
mod order;
pub(crate) mod outages;
mod passing_states;
mod periods;
mod quick_start;
mod releasing;
mod replicas;
pub(crate) mod running;
pub(crate) mod sharing;
mod silent;
mod slow_nodes;
mod watching;
