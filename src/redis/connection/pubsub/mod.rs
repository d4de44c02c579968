//! Receives the pub/sub messages that announce releases and waiting processes. Only these connections use the client library fred.
//!
//! | file | job |
//! |---|---|
//! | `announcements.rs` | the task that subscribes, and reconnects |
//! | `listeners.rs` | which local waiters listen to which channel |
//! | `subscriber.rs` | opens the connection, which a cluster's slots share |
//! | `transport.rs` | the interface of that connection |
//! | `simulated.rs` | the implementation for simulated sockets |
//! | `fred_client.rs` | the implementation for real sockets |

pub(crate) mod announcements;
mod fred_client;
mod listeners;
#[cfg(feature = "simulation")]
mod simulated;
pub(crate) mod subscriber;
pub(crate) mod transport;
