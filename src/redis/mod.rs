//! Implements the trait `Voter` of `src/request/` on Redis and Valkey servers: single masters, Sentinel groups and cluster slots.
//!
//! Start with [`RedisConnector`], which creates the nodes. This directory knows nothing of attempts, leases or waiting. Each directory
//! below imports only directories further down.
//!
//! | directory | job |
//! |---|---|
//! | `master/` | one node, and the task that keeps it connected |
//! | `fred/` | connections through the Redis client fred, and its configurations |
//! | `heartbeat/` | registers this client on all nodes, and learns which nodes' votes count |
//! | `admin/` | the commands behind inspections and changes of the node set |
//! | `connection/` | the connections to one node: probe, request pipeline, subscriptions |
//! | `discovery/` | finds the master of a Sentinel group or a hash slot |
//! | `plain/` | acquires as plain commands, without a script |
//! | `scripts/` | all Lua, and the encoding of its arguments |
//! | `config/` | how to reach a node, and the settings that all nodes share |
//! | `wire/` | URLs, addresses, sockets, TLS, RESP, and the servers' errors |

pub(crate) mod admin;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod discovery;
#[cfg(feature = "fred")]
pub(crate) mod fred;
mod heartbeat;
mod master;
pub(crate) mod plain;
pub(crate) mod scripts;
pub(crate) mod wire;

pub(crate) use admin::registrations::registrations;
pub use admin::registrations::{NodeList, Registrations};
pub(crate) use config::address_book::AddressBook;
pub use config::address_map::AddressMap;
pub use config::credentials::{Credentials, CredentialsProvider};
pub use config::node_config::NodeConfig;
pub(crate) use config::rules::{Participation, Rules};
pub(crate) use config::settings::Settings;
pub(crate) use config::slots::partition_of;
pub(crate) use config::system_store::SystemStore;
pub(crate) use discovery::last_polls::LastPolls;
pub(crate) use master::connector::{RedisConnector, SharedBySlots};
pub(crate) use scripts::client_info::this_process;
pub(crate) use wire::carrier::Carrier;
#[cfg(feature = "_tls")]
pub use wire::tls::{TlsError, TlsOptions};
