//! Operators' access to a node's membership record, the key that stores the guard window and the node lists in use (M8).
//!
//! `quorlock window` and `quorlock init` end up here. Heartbeats write the same record, so every change is a compare-and-set.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::register::{Mode, date_back};
use super::{Heartbeat, MAX_ATTEMPTS, NodeHandle};
use crate::node::Fault;
use crate::protocol::set::record::MembershipRecord;
use crate::protocol::set::restart_guard::Window;
use crate::protocol::set::view::View;

impl Heartbeat {
    /// Stores the longest TTL that clients may use (guard window) on one node.
    pub(crate) async fn store_window(self: Arc<Self>, node: NodeHandle, window: Window) -> Result<(), Fault> {
        node.endpoint.store_partition_count().await?;
        self.has_stored_window.store(true, Relaxed);
        self.edit_record(&node, |record| record.window = Some(window))
            .await
    }

    /// Lets a new node grant locks at once, without the usual wait after a start (restart guard). Backdates the times
    /// stored on the node, as if it had always been in this client's list.
    pub(crate) async fn declare_new(self: Arc<Self>, node: NodeHandle) -> Result<(), Fault> {
        node.endpoint.store_partition_count().await?;
        let view = self.own_view();
        self.edit_record(&node, |record| record.reset_to_founder(view.clone()))
            .await?;
        date_back(&node).await
    }

    /// Reads whether clients used a node before it last restarted or otherwise began to refuse locks (restart guard). Such
    /// a node is not new, and may have lost locks.
    pub(crate) async fn was_used_before_guard(self: Arc<Self>, node: NodeHandle) -> Result<bool, Fault> {
        let link = node.pipeline.connected()?;
        let view = self.own_view();
        let read = self.registration(Mode::Read, &view);
        let seen = self.registrar.register(&node.pipeline, &link, &read).await?.node;
        Ok(seen.updated_record().was_used_before_guard(&seen.record, &view))
    }

    /// Returns the client's node list, with the ID of the server data (incarnation) that it last saw at each address.
    fn own_view(&self) -> View {
        let roster = self.roster();
        let nodes = roster.nodes.iter();
        View::new(nodes.map(|node| (node.pipeline.incarnation(), node.address().clone())))
    }

    async fn edit_record(
        &self,
        node: &NodeHandle,
        edit: impl Fn(&mut MembershipRecord),
    ) -> Result<(), Fault> {
        let link = node.pipeline.connected()?;
        let read = self.registration(Mode::Read, &View::new([]));
        for _ in 0..MAX_ATTEMPTS {
            let seen = self.registrar.register(&node.pipeline, &link, &read).await?.node;
            let mut new = seen.updated_record();
            edit(&mut new);
            if self
                .registrar
                .swap(&node.pipeline, &link, seen.set_record.as_ref(), &new)
                .await?
            {
                self.trigger();
                return Ok(());
            }
        }
        Err(Fault::Server {
            message: "other clients keep changing the node's membership record; try again".into(),
        })
    }
}
