//! What a new user copies: the programs and functions of the manual, and `examples/worker.rs` on real servers.

mod cache;
mod closures;
mod daily;
mod faults;
mod hung_workers;
mod jobs;
mod library;
mod mishaps;
mod moving;
mod ports;
mod programs;
mod projects;
mod samples;
mod spawning;
mod workers;
