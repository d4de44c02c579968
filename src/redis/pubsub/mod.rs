//! Subscriptions to announcements (`announcements.rs`). They need a connection of their own, which fred makes (`fred_client.rs`).

pub(crate) mod announcements;
pub(crate) mod fred_client;
