//! The configuration of nodes: how to reach each one, and the settings that they share. This directory sends no requests.
//!
//! | file | job |
//! |---|---|
//! | `node_config/` | the address, credentials and TLS options of one node |
//! | `credentials.rs` | providers for passwords that rotate or expire |
//! | `login.rs` | which of a provider's credentials a connection tries |
//! | `system_store.rs` | the system's certificate authorities, which a client's nodes share |
//! | `address_map.rs` | where the client reaches the addresses that sentinels or a cluster announce |
//! | `slots.rs` | the hash slots that act as nodes on a cluster, and the partition of a lock's name |
//! | `address_book.rs` | all nodes that a client may connect to |
//! | `settings.rs` | the key prefix and the timeouts that all nodes share |
//! | `rules.rs` | the settings for the restart guard |

pub(crate) mod address_book;
pub(crate) mod address_map;
pub(crate) mod credentials;
pub(crate) mod login;
pub(crate) mod node_config;
pub(crate) mod rules;
pub(crate) mod settings;
pub(crate) mod slots;
pub(crate) mod system_store;
