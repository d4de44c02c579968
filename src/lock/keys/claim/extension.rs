//! Keeps the keys of a won claim: extends them, sets them again, and moves with the set of nodes (E1, E4, N9).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Claim, PossibleKey, counting, expired_at, late_by};
use crate::lock::keys::pending_delete::DeleteHorizon;
use crate::lock::round::{Outstanding, Round, ask};
use crate::node::{Action, Operation, Request};
use crate::options::LockSettings;

impl Claim {
    /// Sends an extension to all nodes (E1), each of which has `budget` to answer.
    pub(crate) fn extend(&mut self, settings: &LockSettings, budget: Duration) -> Round {
        self.extend_as(settings, budget, None)
    }

    /// As `extend`, for a lease that is known only by its handle.
    pub(crate) fn extend_detached(&mut self, settings: &LockSettings) -> Round {
        self.extend_as(settings, settings.node_budget, settings.guard)
    }

    fn extend_as(
        &mut self,
        settings: &LockSettings,
        budget: Duration,
        guard_of_handle: Option<Duration>,
    ) -> Round {
        let (ttl, guarded) = (settings.ttl, settings.guard.is_some());
        let request = Request {
            guard_of_handle,
            ..self.request(Action::Extend { ttl, guarded })
        };
        let round = Round::start(&self.nodes, &request, budget, self.context());
        self.expired_at = self.expired_at.max(expired_at(round.started, budget, ttl));
        round
    }

    /// Sets the key again on a node that has lost it (E4). Only for a lease whose extension a quorum has just confirmed. Like
    /// every request under this owner token, the heal is ordered before the deletion.
    pub(crate) fn heal(&mut self, node: usize, settings: &LockSettings) -> Outstanding {
        let action = Action::Heal {
            ttl: settings.ttl,
            fencing: self.token.map(|token| (counting(&self.nodes, settings), token)),
        };
        self.write(node, self.request(action), settings)
    }

    /// Sets a waiting writer's reservation on a node, or extends it (B7).
    pub(crate) fn reserve(&mut self, node: usize, settings: &LockSettings) -> Outstanding {
        let reserve = Operation::Reserve {
            owner: self.owner,
            ttl: settings.ttl,
        };
        self.write(node, reserve.into_request(self.key.clone()), settings)
    }

    fn write(&mut self, node: usize, request: Request, settings: &LockSettings) -> Outstanding {
        let (sent, budget) = (Instant::now(), settings.node_budget);
        if let Some(won_on) = &mut self.won_on {
            let connection = self.nodes[node].connection();
            let horizon = DeleteHorizon {
                from: sent + budget + late_by(self.nodes[node].late_by()),
                connection,
                is_sent_twice: connection.is_some(),
            };
            match won_on.iter_mut().find(|place| place.node == node) {
                // The acquire, or an earlier heal, may still be in flight on a connection that was given up.
                Some(place) if place.horizon.from > sent => place.horizon = place.horizon.merge(horizon),
                Some(place) => place.horizon = horizon,
                None => won_on.push(PossibleKey { node, horizon }),
            }
        }
        self.expired_at = self.expired_at.max(expired_at(sent, budget, settings.ttl));
        ask(&self.nodes, node, request, budget, self.context())
    }

    /// Moves a won claim to the nodes of the latest view. Keys on nodes that have left expire.
    pub(crate) fn move_to_latest_view(&mut self) {
        if self.won_on.is_none() || self.context().set.version() == self.nodes.version() {
            return;
        }
        self.collecting = None;
        let (nodes, before) = (self.context().nodes(), self.won_on.take().unwrap_or_default());
        // Even a new node may have the key, if it was a member before.
        let place = |node: usize| {
            let same = before
                .iter()
                .filter(|place| Arc::ptr_eq(&self.nodes[place.node], &nodes[node]));
            let horizon = same.map(|place| place.horizon).reduce(DeleteHorizon::merge);
            PossibleKey {
                node,
                horizon: horizon.unwrap_or_else(DeleteHorizon::now),
            }
        };
        self.won_on = Some((0..nodes.len()).map(place).collect());
        self.nodes = nodes;
    }

    /// Sets the key of a detached lease on a node that lacks it. Like the lease's other keys, it stays if the claim is dropped.
    pub(crate) fn heal_detached(&mut self, node: usize, settings: &LockSettings) -> Outstanding {
        let heal = self.heal(node, settings);
        self.won_on = Some(Vec::new());
        heal
    }
}
