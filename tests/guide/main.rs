//! What a new user copies: the programs and functions of the manual, and `examples/worker.rs` on real servers.

mod closures;
mod daily;
mod library;
mod mishaps;
mod moving;
mod programs;
mod projects;
mod samples;
mod workers;
