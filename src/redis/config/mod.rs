//! How to reach a node, and the settings that all nodes share. Nothing here talks to a server.
//!
//! `node_config.rs` and `credentials.rs` are for one node, `settings.rs` for the set, and `rules.rs` for the restart guard.

pub(crate) mod credentials;
pub(crate) mod node_config;
pub(crate) mod rules;
pub(crate) mod settings;
