//! The lock's behaviour. Most tests run in several worlds (`world.rs`), as `theme::behaviour::world`.
//!
//! The world `external` is ignored by default. It uses the nodes of `QUORLOCK_NODES` (URLs, separated by commas), and leaves no
//! key there. `QUORLOCK_DEAD=k` says that the last k do not answer.

mod detaching;
mod drops;
mod errors;
mod exclusion;
mod expiry;
mod extending;
mod fencing;
mod holders;
mod keeping;
mod leading;
mod names;
mod nodes;
mod outages;
mod periods;
mod releasing;
mod running;
mod runtimes;
mod scopes;
mod secrets;
mod servers;
mod several;
mod waiting;
mod world;
