//! The entry points for users: the async client in `manager/`, and its synchronous wrapper in `blocking/`.
//!
//! This folder validates requests, and wires the lock algorithm (`src/lock/`) to Redis nodes (`src/redis/`).

#[cfg(feature = "blocking")]
pub mod blocking;
pub(crate) mod manager;
