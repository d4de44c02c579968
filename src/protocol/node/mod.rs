//! One node of the lock's quorum, as its client sees it. Start with `machine.rs`.
//!
//! | file | job |
//! |---|---|
//! | `machine.rs` | the state machine: connecting, suspicion, heartbeats and failover |
//! | `event.rs` | the machine's inputs and outputs |
//! | `eligibility.rs` | which votes of a connected node count |
//! | `address_check.rs` | whether the node's address still leads to the connected master |
//! | `known_masters.rs` | which address of a host name has the master, and whether there are several |
//! | `retry.rs` | the delay between connection attempts |
//! | `fault/` | every reason why a node may fail to vote |
//! | `uptime.rs` | the machine's time type |

pub(crate) mod address_check;
pub(crate) mod eligibility;
pub(crate) mod event;
pub(crate) mod fault;
pub(crate) mod known_masters;
pub(crate) mod machine;
mod retry;
pub(crate) mod uptime;

#[cfg(test)]
mod tests;
