//! Receives the pub/sub messages that announce releases and waiting processes.
//!
//! | file | job |
//! |---|---|
//! | `announcements.rs` | the task that subscribes, and reconnects |
//! | `listeners.rs` | which local waiters listen to which channel |
//! | `subscriber.rs` | opens the connection, which a cluster's slots share |
//! | `own.rs` | subscribes on quorlock's own connection, which is the default |

pub(crate) mod announcements;
mod listeners;
pub(crate) mod own;
pub(crate) mod subscriber;
