//! Tracks and deletes the keys that this manager may have set.
//!
//! Entry point: [`claim::Claim`], which every attempt and every lease owns. `claim/deletion.rs` releases it. A dropped claim
//! hands the keys that may be left to `cleanup/`. `late_grants.rs` collects grants that come after the lock was won.
//! `reservation.rs` is a waiting writer's claim. This folder knows nothing of waiting or leases.
//! Rules: A6, A8, E4, F4, L.

pub(crate) mod claim;
pub(crate) mod cleanup;
pub(crate) mod late_grants;
mod pending_delete;
pub(crate) mod reservation;
