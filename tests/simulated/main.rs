//! Tests without servers: the library's clients and its Lua scripts, on simulated nodes and tokio's paused clock.
//!
//! * `scripted/`: each test scripts the nodes' replies, and asserts exact times.
//! * `cold/`: seeded random faults, with the library's real connections on simulated sockets.
//! * `randomised/`: seeded random faults, with a model of the connections that includes announcements.
//! * `calls.rs`, `mock.rs`: the public API on the mock.
//! * `node_model/`, `latency.rs`, `seeds.rs`: shared by the simulations.

mod calls;
mod cold;
mod latency;
mod mock;
mod node_model;
mod randomised;
mod scripted;
mod seeds;
