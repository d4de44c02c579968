//! What a new user copies: the functions of `docs/library.md` on the mock, and `examples/worker.rs` on real servers.

mod library;
mod workers;
