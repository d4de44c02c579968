//! The protocol without servers: the library's clients and `lock.lua`, on simulated nodes and a paused clock.

mod calls;
mod cold;
mod latency;
mod mock;
mod node_model;
mod randomised;
mod scripted;
mod seeds;
