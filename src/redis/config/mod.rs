//! How to reach a node, and the settings that all nodes share. Nothing here talks to a server.
//!
//! `node_config/` and `credentials.rs` are for one node, `address_book.rs` and `settings.rs` for the set, and `rules.rs` for the
//! restart guard. `slots.rs` turns a cluster into nodes.

pub(crate) mod address_book;
pub(crate) mod credentials;
pub(crate) mod node_config;
pub(crate) mod rules;
pub(crate) mod settings;
pub(crate) mod slots;
