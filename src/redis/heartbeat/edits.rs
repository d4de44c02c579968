//! Changes to what heartbeats have stored: for an operator, and at shutdown (M4, M8).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;

use super::register;
use super::register::{Departure, Mode, date_back};
use super::{Heartbeat, MAX_ATTEMPTS};
use crate::node::Fault;
use crate::protocol::quorum::quorum;
use crate::protocol::set::record::MembershipRecord;
use crate::protocol::set::restart_guard::Window;
use crate::protocol::set::view::View;
use crate::redis::admin::handle::NodeHandle;

impl Heartbeat {
    /// Returns whether the client owns its registrations, and so should remove them at shutdown.
    pub(crate) fn has_to_leave(&self) -> bool {
        self.rules.registers_alone(self.window.seen())
    }

    /// Removes this client's own registrations from all nodes. Where that fails, a later heartbeat of any client makes them shared.
    pub(crate) async fn leave(self: Arc<Self>, has_min_hold_left: bool) {
        let targets = self.targets();
        let nodes = &targets.nodes;
        if self.uptime.clock.may_have_leases() {
            // Sharing only saves space for a minute, which is not worth waiting for a slow node.
            self.depart(nodes, Departure::Share, quorum(nodes.len())).await;
        } else {
            let withdrawal = if has_min_hold_left {
                Departure::WithdrawInMinHold
            } else {
                Departure::Withdraw
            };
            // A running heartbeat may register once more, but may also wait for a hung node until after the process has ended.
            if self.in_progress.try_lock().is_err() {
                self.depart(nodes, withdrawal, quorum(nodes.len())).await;
            }
            let _in_progress = self.in_progress.lock().await;
            self.depart(nodes, withdrawal, nodes.len()).await;
        }
    }

    /// Sends the departure to all `nodes`, and waits until `awaited` of them have executed it.
    async fn depart(&self, nodes: &[NodeHandle], departure: Departure, mut awaited: usize) {
        let mut requests = FuturesUnordered::new();
        for node in nodes {
            requests.push(timeout(
                self.write_timeout(),
                register::leave(node, self.client.id, departure),
            ));
        }
        while awaited > 0
            && let Some(reply) = requests.next().await
        {
            if matches!(reply, Ok(Ok(()))) {
                awaited -= 1;
            }
        }
    }

    /// Stores the guard window on one node.
    pub(crate) async fn store_window(self: Arc<Self>, node: NodeHandle, window: Window) -> Result<(), Fault> {
        node.endpoint.store_partition_count().await?;
        self.has_stored_window.store(true, Relaxed);
        self.edit_record(&node, |record| record.window = Some(window))
            .await
    }

    /// Lets a new node grant locks at once, without the restart guard. Backdates the times stored on the node, as if it had
    /// always been in this client's list.
    pub(crate) async fn declare_new(self: Arc<Self>, node: NodeHandle) -> Result<(), Fault> {
        node.endpoint.store_partition_count().await?;
        let view = self.own_view();
        self.edit_record(&node, |record| record.reset_to_founder(view.clone()))
            .await?;
        date_back(&node).await
    }

    /// Reads whether clients used a node before its latest restart guard began. Such a node is not new, and may have lost locks.
    pub(crate) async fn was_used_before_guard(self: Arc<Self>, node: NodeHandle) -> Result<bool, Fault> {
        let link = node.pipeline.connected()?;
        let view = self.own_view();
        let read = self.registration(Mode::Read, &view);
        let seen = read.send(&node.pipeline, &link).await?.node;
        Ok(seen.updated_record().was_used_before_guard(&seen.record, &view))
    }

    /// Returns the client's view, with the incarnation that it last saw at each address.
    fn own_view(&self) -> View {
        let targets = self.targets();
        let nodes = targets.nodes.iter();
        View::new(nodes.map(|node| (node.pipeline.incarnation(), node.address().clone())))
    }

    /// Changes a node's membership record for an operator (M8). Heartbeats write the same record, so this is a compare-and-set.
    async fn edit_record(
        &self,
        node: &NodeHandle,
        edit: impl Fn(&mut MembershipRecord),
    ) -> Result<(), Fault> {
        let link = node.pipeline.connected()?;
        let read = self.registration(Mode::Read, &View::new([]));
        for _ in 0..MAX_ATTEMPTS {
            let seen = read.send(&node.pipeline, &link).await?.node;
            let mut new = seen.updated_record();
            edit(&mut new);
            if register::swap(&node.pipeline, &link, seen.set_record.as_ref(), &new).await? {
                self.trigger();
                return Ok(());
            }
        }
        Err(Fault::Server {
            message: "other clients keep changing the node's membership record; try again".into(),
        })
    }
}
