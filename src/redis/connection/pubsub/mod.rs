//! Receives the pub/sub messages that announce releases and waiting processes. This is the only use of the client library fred on
//! the path of a lock.
//!
//! | file | job |
//! |---|---|
//! | `announcements.rs` | the task that subscribes, and reconnects |
//! | `listeners.rs` | which local waiters listen to which channel |
//! | `subscriber.rs` | opens the connection, which a cluster's slots share |
//! | `transport.rs` | the interface of that connection, and fred's implementation |
//! | `simulated.rs` | the implementation for simulated sockets |
//! | `fred_client.rs` | configures and starts a fred client |

pub(crate) mod announcements;
pub(crate) mod fred_client;
mod listeners;
#[cfg(feature = "simulation")]
mod simulated;
pub(crate) mod subscriber;
mod transport;
