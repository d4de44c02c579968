//! The entry points for users: the async client in `manager/`, and its synchronous wrapper in `blocking/`.
//!
//! This folder validates requests, and wires the lock algorithm (`src/lock/`) to Redis nodes (`src/redis/`).

pub(crate) mod manager;

// Declared last, so that the builder's page in the rustdoc does not begin with `connect_blocking`.
#[cfg(feature = "blocking")]
pub mod blocking;
