//! What the mock, users' own nodes and programs for earlier releases need. Redis nodes use nothing of this directory.
//!
//! | file | job |
//! |---|---|
//! | `exchange.rs` | lets simulated nodes run the real commands |
//! | `adapter.rs` | makes a [`Node`](node::Node) a voter |
//! | `node.rs` | the released traits `Node` and `Connector` |
//! | `request.rs`, `reply.rs` | translate between operations and outcomes, and the released `Action` and `Reply` |
//! | `news.rs` | names of version 0.1 |
#![cfg_attr(not(feature = "simulation"), allow(unreachable_pub))]

pub(crate) mod adapter;
#[cfg(feature = "simulation")]
pub mod exchange;
pub(crate) mod news;
pub(crate) mod node;
mod reply;
pub(crate) mod request;
