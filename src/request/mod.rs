//! A request, its round, its key, and that key's cleanup. This directory knows nothing of Redis, of leases or of waiting.
//!
//! An [`Operation`] goes to the nodes in a `Round`, and each node answers with an [`Outcome`]. A request that has timed out may still set
//! a key, so every attempt and every lease owns a *claim*: a guard that deletes the key on all nodes when it is dropped (A6).
//!
//! | entry | job |
//! |---|---|
//! | `reservation.rs` | a waiting writer's entry, which keeps new readers out |
//! | `claim/` | the claim of an attempt and of a lease, and the release |
//! | `cleanup/` | repeats a deletion until the node confirms it, or the key expires |
//! | `round/` | sends one request to all nodes, and counts the votes |
//! | `context/` | the runtime, clock and node set of a client |
//! | `admission/` | lets new calls wait while the nodes have no room |
//! | `outstanding.rs` | the caller's end of a request |
//! | `voters/` | the trait that nodes implement, and a client's set of nodes |
//! | `broadcast.rs` | the nodes' end of a request |
//! | `key/` | what the client knows of each key that it may have set |
//! | `outcome.rs`, `operation.rs` | what nodes answer, and what they are asked |

pub(crate) mod admission;
mod broadcast;
pub(crate) mod claim;
pub(crate) mod cleanup;
pub(crate) mod context;
pub(crate) mod key;
pub(crate) mod operation;
mod outcome;
mod outstanding;
pub(crate) mod reservation;
pub(crate) mod round;
mod voters;

pub(crate) use broadcast::{Broadcast, Encoded, Responder};
pub(crate) use operation::{Acquire, Counting, Deletion, Operation, Request, SetMark};
pub(crate) use outcome::{Answer, Outcome, Refusal, WaitersLeft, public_answer};
pub(crate) use outstanding::Outstanding;
pub(crate) use voters::health;
pub(crate) use voters::nodes::{Nodes, listen_to_all};
pub(crate) use voters::set::{Connector, NodeSet};
pub(crate) use voters::voter::{Baseline, Delivery, Inspect, Load, NodeHealth, Voter};
