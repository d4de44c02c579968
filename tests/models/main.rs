//! The rules of the design in every interleaving of small worlds, and that weaker rules fail.
//!
//! Ignored tests have larger worlds. `make thorough` runs the others, and `make trial NAME=models` runs all.

mod fail_overs;
mod fencing;
mod groups;
mod identity;
mod long_keys;
mod moved_address;
mod node;
mod parking;
mod partitions;
mod reconfiguration;
mod repairs;
mod search;
mod successions;

/// The library's own module, not a copy.
#[allow(dead_code, unreachable_pub)]
#[path = "../../src/protocol/mod.rs"]
mod protocol;
