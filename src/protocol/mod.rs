//! The decisions, as pure functions of what was observed.
//!
//! Entry points: `quorum` (votes), `validity` and `expiry` (deadlines), `fencing` (tokens), `tie_break` (split votes), and `set`
//! (which nodes count). Nothing here knows a runtime, a client library, a clock or a random source; `tests/source/purity.rs` checks this.
//! Rules: A4, A5, A9, E1, F2, F3, F5, W3, W4.

pub(crate) mod backoff;
pub(crate) mod expiry;
pub(crate) mod fencing;
pub(crate) mod format;
pub(crate) mod group;
pub(crate) mod node_clock;
pub(crate) mod quorum;
pub(crate) mod set;
pub(crate) mod tie_break;
pub(crate) mod token;
pub(crate) mod ttl;
pub(crate) mod validity;
