//! The lock's behaviour. Most tests run in several worlds (`world.rs`, `suite.rs`), as `theme::behaviour::world` or
//! `theme::behaviour::thorough::world`.
//!
//! The world `external` is ignored by default. It uses the nodes of `QUORLOCK_NODES` (URLs, separated by commas), and leaves no
//! key there. `QUORLOCK_DEAD=k` says that the last k do not answer.

pub(crate) mod acquiring;
mod disposable;
mod holders;
pub(crate) mod holding;
mod in_memory;
mod nodes;
mod notes;
mod outages;
mod runtimes;
mod secrets;
mod servers;
mod sharing;
mod suite;
mod watching;
mod world;
