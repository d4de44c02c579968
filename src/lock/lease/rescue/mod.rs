//! The *rescue*: moves leases to a second client, on a thread of its own, if the first client's runtime no
//! longer renews them (L10).
//!
//! | file | job |
//! |---|---|
//! | `monitor.rs` | finds a stalled runtime, starts the second client, and decides which leases move |
//! | `moving.rs` | moves one lease, and starts its tasks on the second client |
//! | `clients.rs` | the two clients of a lease |
//!
//! `src/client/builder/second_client.rs` creates the second client, and `src/lock/hold.rs` keeps both clients' claims.

pub(crate) mod clients;
pub(crate) mod monitor;
mod moving;
