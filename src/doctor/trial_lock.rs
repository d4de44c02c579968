//! Takes a real lock on each node, with a client's requests and over a client's connection.
//!
//! The lock has a random name, so it needs no registration and no restart guard. It leaves nothing that `quorlock init` takes for a sign
//! of use. That is why it counts in a counter key that expires at once, and not in the table.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::node::{Action, Fault, Fencing, Node, Nodes, OwnerToken, Reply, Request};
use crate::redis::admin::write_probe::ProbeKey;

/// The lock expires after this time if its release fails.
const TTL: Duration = Duration::from_secs(10);
const COUNTER_RETENTION: Duration = Duration::from_millis(1);

/// Returns for each node why the lock has failed there, if it has. `limit` is the timeout of each request.
pub(super) async fn try_on_all(sets: &[Nodes], prefix: &str, limit: Duration) -> Vec<Option<Fault>> {
    let mut trials = Vec::new();
    for nodes in sets {
        for node in nodes.members() {
            let trial = Trial {
                nodes,
                node: &**node,
                key: ProbeKey::new(prefix).name().into(),
                limit,
            };
            trials.push(async move { trial.run().await.err() });
        }
    }
    join_all(trials).await
}

struct Trial<'a> {
    nodes: &'a Nodes,
    node: &'a dyn Node,
    key: Arc<str>,
    limit: Duration,
}

impl Trial<'_> {
    /// Locks without a fencing token, which takes plain commands, and then with one, which takes the script.
    async fn run(&self) -> Result<(), Fault> {
        let mut ttl = TTL;
        match self.lock_and_release(ttl, None).await {
            Err(Fault::BeyondWindow { window }) => {
                ttl = window;
                self.lock_and_release(ttl, None).await?;
            }
            result => result?,
        }
        let fencing = Fencing {
            seed: self.nodes.time(),
            retention: Some(COUNTER_RETENTION),
        };
        self.lock_and_release(ttl, Some(fencing)).await
    }

    async fn lock_and_release(&self, ttl: Duration, fencing: Option<Fencing>) -> Result<(), Fault> {
        let owner = OwnerToken::random();
        let renewed = self.acquire_and_renew(owner, ttl, fencing).await;
        // A request that has failed may still have set the key.
        let release = Action::Release {
            counter: None,
            notice: None,
            keep_until: None,
        };
        let released = self.send(owner, release).await;
        renewed.and(released)
    }

    async fn acquire_and_renew(
        &self,
        owner: OwnerToken,
        ttl: Duration,
        fencing: Option<Fencing>,
    ) -> Result<(), Fault> {
        self.send(
            owner,
            Action::Acquire {
                ttl,
                fencing,
                guard: None,
            },
        )
        .await?;
        self.send(owner, Action::Extend { ttl, guarded: false }).await
    }

    /// Fails unless the node does what the request asks for.
    async fn send(&self, owner: OwnerToken, action: Action) -> Result<(), Fault> {
        let view = self.nodes.view();
        let request = Request {
            view: view.id,
            origin: view.origin,
            floor: view.floor,
            is_trial: true,
            ..Request::new(self.key.clone(), owner, action)
        };
        let answer = timeout(self.limit, self.node.call(request, self.limit)).await;
        match answer.unwrap_or(Err(Fault::Timeout { after: self.limit }))? {
            Reply::Granted { .. } | Reply::Extended | Reply::Released { .. } => Ok(()),
            _ => Err(Fault::Server {
                message: "the node has not kept the lock's key".into(),
            }),
        }
    }
}
