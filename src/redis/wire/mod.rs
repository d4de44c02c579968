//! From a node's URL to bytes on a socket. Nothing here knows of locks.
//!
//! `node_url.rs` parses the URL, and `address.rs` resolves its name. `socket.rs` connects, using `tls.rs` and `resp.rs`.
//! `pinning.rs` trusts single certificates. `connect_timeout.rs` limits the wait. `fault.rs` names the errors.
//! `blocking.rs` runs name look-ups and file reads. `trunk.rs` and `pool.rs` let a cluster's slots share connections.

pub(crate) mod address;
pub(crate) mod blocking;
pub(crate) mod connect_timeout;
pub(crate) mod fault;
pub(crate) mod node_url;
#[cfg(feature = "tls")]
mod pinning;
pub(crate) mod pool;
pub(crate) mod resp;
pub(crate) mod socket;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod trunk;
pub(crate) mod unix;
