//! The decisions, as pure functions of what was observed.
//!
//! Entry points: `quorum` (votes), `fencing` (tokens), `election` (split votes), `memory`, `guard`, `set_record` and `view` (which
//! nodes count), `agreed_view` and `acceptor` (changes of the set).
//! Nothing here knows a runtime, a client library, a clock or a random source; `tests/source/purity.rs` checks this.
//! Rules: A4, A5, A9, E1, F2, F3, F5, M1, M2, M4, M8, N1, N3 to N5, W3, W4.

pub(crate) mod acceptor;
pub(crate) mod agreed_view;
pub(crate) mod backoff;
pub(crate) mod election;
pub(crate) mod expiry;
pub(crate) mod fencing;
pub(crate) mod format;
pub(crate) mod guard;
pub(crate) mod memory;
pub(crate) mod node_clock;
pub(crate) mod quorum;
pub(crate) mod set_record;
pub(crate) mod token;
pub(crate) mod ttl;
pub(crate) mod validity;
pub(crate) mod view;
