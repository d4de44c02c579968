//! The transport layer: from a node's URL to bytes on a socket. This directory has no lock logic.
//!
//! | file | job |
//! |---|---|
//! | `config.rs` | the server, the login and the encryption of a connection |
//! | `node_url/` | parses a node's URL, and explains mistakes without showing passwords |
//! | `address.rs` | resolves a host name, chooses one address, and detects when the name moves |
//! | `socket.rs` | opens a connection, authenticates, writes commands and reads replies |
//! | `transport.rs` | the interface of a pub/sub connection |
//! | `carrier.rs` | the interface of another client library, which replaces the sockets |
//! | `tls.rs` | TLS options, and the handshake |
//! | `verifier.rs` | accepts pinned certificates, and the URL's name in the certificate of an announced server |
//! | `algorithms.rs` | names an algorithm of a certificate that the client does not support |
//! | `last_good.rs` | keeps the last good password or certificates, for the times when their source fails |
//! | `precautions.rs` | keeps a password from a port for TLS, and explains a rejection of kept certificates |
//! | `given_up.rs` | a connection whose replies nobody awaits |
//! | `handshake.rs` | spares a busy server a second TLS handshake |
//! | `hedge.rs` | repeats a slow attempt without giving up on it |
//! | `stage.rs` | names the stage at which a connection attempt has timed out |
//! | `shared_connection.rs` | multiplexes the hash slots on one cluster server over one connection |
//! | `pool.rs` | finds the shared connection to a server |
//! | `reusable.rs` | a connection that is kept between requests, and reopened if it has died |
//! | `resp.rs` | encodes commands and decodes replies |
//! | `long_lists.rs` | decodes a list that is too long for one reply, entry by entry |
//! | `long_values.rs` | skips values that are too long for the decoder |
//! | `fault.rs` | classifies error replies and I/O errors; its tests use `fault_samples.tsv` |
//! | `socket_error.rs` | tells what a socket's error says about the server |
//! | `blocking.rs` | runs DNS lookups and file reads on their own threads |

pub(crate) mod address;
#[cfg(feature = "_tls")]
mod algorithms;
pub(crate) mod blocking;
pub(crate) mod carrier;
pub(crate) mod config;
pub(crate) mod fault;
pub(crate) mod given_up;
pub(crate) mod handshake;
pub(crate) mod hedge;
pub(crate) mod last_good;
pub(crate) mod long_lists;
mod long_values;
pub(crate) mod node_url;
pub(crate) mod pool;
pub(crate) mod precautions;
pub(crate) mod resp;
pub(crate) mod reusable;
pub(crate) mod shared_connection;
pub(crate) mod socket;
mod socket_error;
pub(crate) mod stage;
#[cfg(feature = "_tls")]
pub(crate) mod tls;
pub(crate) mod transport;
#[cfg(feature = "_tls")]
mod verifier;
