//! The connections to one node. Each entry imports only entries further down.
//!
//! | folder | job |
//! |---|---|
//! | `pubsub/` | subscribes to release announcements, over a separate connection |
//! | `pipeline/` | queues requests, batches them, and matches replies to callers |
//! | `link/` | opens and probes the connection for locks |
//! | `probe/` | decides from `INFO` whether a server's role and settings let it vote |

pub(crate) mod link;
pub(crate) mod pipeline;
pub(crate) mod probe;
pub(crate) mod pubsub;
