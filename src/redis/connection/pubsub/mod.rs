//! Receives the pub/sub messages that announce releases and waiting processes.
//!
//! | file | job |
//! |---|---|
//! | `announcements.rs` | the task that subscribes, and reconnects |
//! | `listeners.rs` | which local waiters listen to which channel |
//! | `subscriber.rs` | opens the connection, which a cluster's slots share |
//! | `transport.rs` | the commands and messages on that connection |

pub(crate) mod announcements;
mod listeners;
pub(crate) mod subscriber;
mod transport;
