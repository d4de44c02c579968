//! Redis and Valkey masters as nodes (`src/node/`). The only folder that names the client library, fred.
//!
//! Entry point: [`RedisConnector`]. Requests for locks, and all that belongs to their connection, go over a connection of our
//! own. Announcements, and the lists of nodes for people, go over connections of fred. This folder knows nothing of attempts,
//! leases or waiting. Rules: T, M, R1 to R3.
//!
//! | file | |
//! |---|---|
//! | `connector.rs`, `master.rs` | the nodes of a client's view; one of them |
//! | `node_url.rs`, `node_config.rs` | a node's URL; its other settings |
//! | `credentials.rs`, `tls.rs` | passwords and certificates that change |
//! | `address.rs`, `blocking.rs` | the addresses of a name; blocking work on threads |
//! | `settings.rs`, `rules.rs` | what the nodes of a set have in common |
//! | `endpoint.rs` | what the connections to one node have in common |
//! | `reconnect.rs`, `patience.rs` | keeps a node connected; how long a connection may take to open |
//! | `connection.rs`, `resp.rs` | a connection's bytes, and their protocol |
//! | `link.rs` | a connection that has passed the probe |
//! | `probe.rs` | what a server must be before it may vote |
//! | `memory.rs`, `record.lua` | identifies a server's data, to notice its loss |
//! | `pipeline.rs`, `call.rs` | the queue in front of a connection, and what is in flight on it |
//! | `script.rs`, `lock.lua` | the script: its arguments and its replies |
//! | `replicas.rs` | votes that count once replicas have them |
//! | `time.rs` | the node's clock, seen from here |
//! | `fault.rs` | the servers' errors by their names |
//! | `members.rs`, `membership.rs` | polls all nodes, and decides which may vote |
//! | `registrar.rs`, `views.lua`, `shorten.lua`, `swap.lua` | one look at one node: registers this client's list of nodes, and keeps the set record |
//! | `admission.rs` | whether a node's votes count |
//! | `change.rs`, `change.lua` | a node's part in a change of the set |
//! | `client_info.rs` | the descriptions that clients give of themselves |
//! | `fred_client.rs` | a connection of the client library |
//! | `announcements.rs` | subscriptions to announcements |
//! | `write_probe.rs` | a write that disturbs nothing |
//! | `inspection.rs`, `inspect.lua` | locks and their keys, for operators |
//! | `examination.rs` | what makes a server unfit, for `src/doctor/` |
//! | `registrations.rs`, `lists.lua` | the registered lists of nodes, for people |
//! | `exchange.rs` | the script's encoding, for tests that run the script (feature `simulation`) |

mod address;
mod admission;
mod announcements;
mod blocking;
mod call;
mod change;
mod client_info;
mod connection;
mod connector;
mod credentials;
mod endpoint;
mod examination;
#[cfg(feature = "simulation")]
pub mod exchange;
mod fault;
mod fred_client;
mod inspection;
mod link;
mod master;
mod members;
mod membership;
mod memory;
mod node_config;
mod node_url;
mod patience;
mod pipeline;
mod probe;
mod reconnect;
mod registrar;
mod registrations;
mod replicas;
mod resp;
mod rules;
mod script;
mod settings;
mod time;
#[cfg(feature = "tls")]
mod tls;
mod write_probe;

pub(crate) use client_info::this_process;
pub(crate) use connector::RedisConnector;
pub use credentials::{Credentials, CredentialsProvider};
pub(crate) use examination::examine;
pub(crate) use master::RedisNode;
pub(crate) use node_config::AddressBook;
pub use node_config::NodeConfig;
pub(crate) use registrations::registrations;
pub use registrations::{NodeList, Registrations};
pub(crate) use rules::{Participation, Rules};
pub(crate) use settings::Settings;
#[cfg(feature = "tls")]
pub use tls::{TlsError, TlsOptions};
