//! What a new user copies: the functions of the manual, and `examples/worker.rs` on real servers.

mod library;
mod moving;
mod workers;
