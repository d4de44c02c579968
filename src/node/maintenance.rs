//! Routes operators' calls through the deprecated methods of [`Node`], which a custom node may override instead of [`Node::admin`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::admin::Admin;
use super::agreement::{Agreement, Export, StoredMark, Swap};
use super::client::ClientId;
use super::inspection::{KeyPage, MarkPage};
use super::interface::Node;
use crate::protocol::node::fault::Fault;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::restart_guard::Window;

impl dyn Node {
    /// Returns the operators' interface. The library calls this instead of [`Node::admin`], which would skip the overrides.
    pub(crate) fn maintenance(&self) -> impl Admin {
        Maintenance(self)
    }
}

struct Maintenance<'a>(&'a dyn Node);

#[allow(deprecated)]
impl Admin for Maintenance<'_> {
    fn scan(&self, pattern: &str, from: u64) -> BoxFuture<'static, Result<KeyPage, Fault>> {
        self.0.scan(pattern, from)
    }

    fn marks(&self, key: Arc<str>, from: u64) -> BoxFuture<'static, Result<MarkPage, Fault>> {
        self.0.admin().marks(key, from)
    }

    fn delete_mark(&self, key: Arc<str>, name: Arc<str>) -> BoxFuture<'static, Result<bool, Fault>> {
        self.0.admin().delete_mark(key, name)
    }

    fn delete_counter(&self, key: Arc<str>, least: u64) -> BoxFuture<'static, Result<bool, Fault>> {
        self.0.delete_counter(key, least)
    }

    fn check_write(&self) -> BoxFuture<'static, Result<Duration, Fault>> {
        self.0.check_write()
    }

    fn store_window(&self, window: Window) -> BoxFuture<'static, Result<(), Fault>> {
        self.0.store_window(window)
    }

    fn shorten_registrations(&self, longest: Duration) -> BoxFuture<'static, Result<(), Fault>> {
        self.0.shorten_registrations(longest)
    }

    fn has_held_lock(&self, client: ClientId) -> BoxFuture<'static, Result<bool, Fault>> {
        self.0.admin().has_held_lock(client)
    }

    fn was_used_before_guard(&self) -> BoxFuture<'static, Result<bool, Fault>> {
        self.0.admin().was_used_before_guard()
    }

    fn declare_new(&self) -> BoxFuture<'static, Result<(), Fault>> {
        self.0.declare_new()
    }

    fn agreement(&self, swap: Option<Swap>) -> BoxFuture<'static, Result<Agreement, Fault>> {
        self.0.agreement(swap)
    }

    fn export(&self, incarnation: IncarnationId, from: u64) -> BoxFuture<'static, Result<Export, Fault>> {
        self.0.export(incarnation, from)
    }

    fn import(
        &self,
        incarnation: IncarnationId,
        marks: Vec<StoredMark>,
    ) -> BoxFuture<'static, Result<(), Fault>> {
        self.0.import(incarnation, marks)
    }
}
