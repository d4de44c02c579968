//! Reads one lock from all nodes, and deletes its keys.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use super::inspection::{Inspection, NodeInspection};
use crate::lock::context::Context;
use crate::lock::holders::Clients;
use crate::lock::round::{Round, ask};
use crate::node::votes::{NodeVote, Votes};
use crate::node::{
    Action, Fault, KeyState, Node, Nodes, OwnerToken, ReleaseKind, ReleaseNotice, Reply, Request,
};
use crate::protocol::fencing::TEN_YEARS;
use crate::protocol::quorum::quorum;
use crate::sys::timer::timeout;

/// How long a node may take to answer.
pub(super) const BUDGET: Duration = Duration::from_secs(2);

/// Reads locks from the members of one view.
#[derive(Clone)]
pub(crate) struct Inspector {
    pub(crate) nodes: Nodes,
    pub(crate) prefix: Arc<str>,
    pub(crate) clients: Clients,
    pub(crate) context: Context,
}

impl Inspector {
    pub(crate) async fn inspect(&self, resource: Arc<str>, key: Arc<str>) -> Inspection {
        let keys: Arc<[Arc<str>]> = Arc::from([key]);
        let read = |node| self.read(node, keys.clone());
        let answers = join_all((0..self.nodes.members().len()).map(read)).await;
        self.with_holder(Inspection::new(resource, self.on_each_node(&answers, 0)))
            .await
    }

    /// Deletes the key where it holds this owner's token, and announces that as a release.
    pub(crate) async fn break_lock(&self, key: Arc<str>, owner: OwnerToken) -> Votes {
        let notice = ReleaseNotice {
            kind: ReleaseKind::Free,
            turn: None,
        };
        let request = Request::new(
            key,
            owner,
            Action::Release {
                counter: None,
                notice: Some(notice),
                keep_until: None,
            },
        );
        let mut round = Round::start(&self.nodes, &request, BUDGET, &self.context);
        round.settle(|_| false).await;
        // Keys on either list block the lock (N3).
        let lists = self.nodes.lists();
        let answered = lists.target().filter(|node| round.reply(*node).is_some()).count();
        let list = match answered >= quorum(lists.target().len()) {
            true => lists.members(),
            false => lists.target(),
        };
        Votes::new(
            round
                .votes()
                .iter()
                .skip(list.start)
                .take(list.len())
                .cloned()
                .collect(),
        )
    }

    /// Deletes the lock's counter where it is too far ahead to be credible (F5).
    pub(crate) async fn break_counter(&self, key: Arc<str>) -> Votes {
        let least = self.nodes.time().get().saturating_add(TEN_YEARS);
        self.delete_on_all(|node| node.delete_counter(key.clone(), least))
            .await
    }

    /// Runs a deletion on all nodes. A node that had something to delete answers as to a release.
    pub(super) async fn delete_on_all(
        &self,
        delete: impl Fn(&Arc<dyn Node>) -> BoxFuture<'static, Result<bool, Fault>>,
    ) -> Votes {
        let reply = |is_deleted| match is_deleted {
            true => Reply::Released { notified: false },
            false => Reply::Missing,
        };
        let deletions = self.nodes.iter().map(|node| self.in_time(delete(node)));
        let answers = join_all(Vec::from_iter(deletions)).await;
        let votes = self.nodes.iter().zip(answers).map(|(node, answer)| NodeVote {
            node: node.name().clone(),
            answer: Some(answer.map(reply)),
        });
        Votes::new(votes.collect())
    }

    /// Writes to each node. Returns how long that took, or why the node refuses writes, in the order of the nodes.
    pub(crate) async fn check_writes(&self) -> Vec<Result<Duration, Fault>> {
        let write = |node: &Arc<dyn Node>| self.in_time(node.check_write());
        join_all(self.nodes.members().iter().map(write)).await
    }

    /// Returns each node's state of one key. `key` is an index into the keys that were asked for.
    pub(super) fn on_each_node(
        &self,
        answers: &[Result<Vec<KeyState>, Fault>],
        key: usize,
    ) -> Vec<NodeInspection> {
        let one = |(node, answer): (&Arc<dyn Node>, &Result<Vec<KeyState>, Fault>)| NodeInspection {
            node: node.name().clone(),
            key: answer
                .as_ref()
                .map(|states| states[key].clone())
                .map_err(Fault::clone),
        };
        self.nodes.iter().zip(answers).map(one).collect()
    }

    pub(super) async fn with_holder(&self, mut inspection: Inspection) -> Inspection {
        if let Some(owner) = inspection.owner() {
            inspection.holder = self.clients.find(owner).await;
        }
        let found = inspection.sharers.iter_mut();
        join_all(found.map(|sharer| async { sharer.holder = self.clients.find(sharer.owner).await })).await;
        inspection
    }

    /// Reads a state for each key from one node.
    pub(super) async fn read(&self, node: usize, keys: Arc<[Arc<str>]>) -> Result<Vec<KeyState>, Fault> {
        let states = self.in_time(self.nodes[node].inspect(keys.clone())).await?;
        match states.len() == keys.len() {
            true => Ok(states),
            false => Err(Fault::Protocol {
                detail: "not as many answers as keys were inspected".into(),
            }),
        }
    }

    /// Fails if the node has another incarnation than at the last heartbeat. Only the lock script checks that, so this function sends
    /// it a request that changes nothing.
    pub(super) async fn check_incarnation(&self, node: usize, key: Arc<str>) -> Result<(), Fault> {
        let request = Request::new(key, OwnerToken::from(0), Action::Mark { set: None });
        let asked = ask(&self.nodes, node, request, BUDGET, &self.context);
        let answer = self.in_time(asked.call).await;
        if let Err(Fault::OtherView(view)) = &answer {
            self.context.set.learn(view);
        }
        answer.map(drop)
    }

    pub(super) async fn in_time<T>(&self, call: BoxFuture<'static, Result<T, Fault>>) -> Result<T, Fault> {
        let answer = timeout(&self.context.runtime, BUDGET, call).await;
        answer.unwrap_or(Err(Fault::Timeout { after: BUDGET }))
    }
}
