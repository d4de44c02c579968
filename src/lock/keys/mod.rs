//! Makes sure that the keys in the table (`src/node/keys/`) are deleted (A6).
//!
//! A request that timed out may still set a key, so every attempt and every lease owns a *claim*: a guard that deletes the keys
//! when it is dropped. This folder does not depend on leases or on waiting.
//!
//! | file | job |
//! |---|---|
//! | `claim/` | the claim of an attempt and of a lease, and the first deletion of their keys |
//! | `cleanup/` | retries a deletion in the background until the node confirms it or the key expires |
//! | `observer.rs` | notifies the waiters in this process of a release |
//! | `reservation.rs` | a waiting writer's entry, which keeps new readers out |

pub(crate) mod claim;
pub(crate) mod cleanup;
pub(crate) mod observer;
pub(crate) mod reservation;
