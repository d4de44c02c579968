//! Subscriptions to announcements (`announcements.rs`). They need a connection of their own (`subscriber.rs`), which fred makes
//! (`fred_client.rs`).

pub(crate) mod announcements;
pub(crate) mod fred_client;
pub(crate) mod subscriber;
