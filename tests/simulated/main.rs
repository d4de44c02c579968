//! Tests without servers: the library's clients and its Lua scripts, on simulated nodes and tokio's paused clock.
//!
//! * `scripted/`: each test scripts the nodes' replies, and asserts exact times.
//! * `cold/`: seeded random faults, with the library's real connections on simulated sockets.
//! * `calls.rs`, `mock.rs`, `watching.rs`: the public API on the mock.
//! * `node_model/`: the in-memory server that the simulations share.

mod calls;
mod cold;
mod long_keys;
mod mock;
mod node_model;
mod scripted;
mod watching;
