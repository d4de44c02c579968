//! Takes a real lock on each node, with a client's requests and over a client's connection.
//!
//! The lock has a random name, so it needs no registration and no restart guard. It leaves nothing that `quorlock init` takes for a sign
//! of use. That is why it counts in a counter key that expires at once, and not in the table.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::node::{Fault, OwnerToken};
use crate::redis::admin::write_probe::ProbeKey;
use crate::request::{Acquire, Counting, Deletion, Nodes, Operation, Outcome, Outstanding, Request};
use crate::sys::join::join_all;

/// The lock expires after this time if its release fails.
const TTL: Duration = Duration::from_secs(10);
const COUNTER_RETENTION: Duration = Duration::from_millis(1);

/// Returns for each node why the lock has failed there, if it has. `limit` is the timeout of each request.
pub(super) async fn try_on_all(sets: &[Nodes], prefix: &str, limit: Duration) -> Vec<Option<Fault>> {
    let mut trials = Vec::new();
    for nodes in sets {
        for number in nodes.lists().members() {
            let trial = Trial {
                nodes,
                number,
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
    number: usize,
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
        let counting = Counting {
            proposed_time: self.nodes.time(),
            retention: Some(COUNTER_RETENTION),
            in_table: false,
        };
        self.lock_and_release(ttl, Some(counting)).await
    }

    async fn lock_and_release(&self, ttl: Duration, counting: Option<Counting>) -> Result<(), Fault> {
        let owner = OwnerToken::random();
        let renewed = async {
            self.send(Operation::Acquire(Acquire::exclusive(owner, ttl, counting)))
                .await?;
            self.send(Operation::Extend {
                owner,
                key_ttl: ttl,
                lease_ttl: ttl,
                is_guarded: false,
                attach_guard: None,
                is_long_retry: false,
            })
            .await
        };
        let renewed = renewed.await;
        // A request that has failed may still have set the key.
        let released = self
            .send(Operation::Delete(Deletion {
                owner,
                notice: None,
                keep_until: None,
            }))
            .await;
        renewed.and(released)
    }

    /// Fails unless the node does what the request asks for.
    async fn send(&self, operation: Operation) -> Result<(), Fault> {
        let mut request = Outstanding::new(self.nodes, Request::new(self.key.clone(), operation), None);
        request.submit(self.number, &self.nodes[self.number], Instant::now(), self.limit);
        let answer = timeout(self.limit, request).await;
        match answer.map_or(Err(Fault::Timeout { after: self.limit }), |(_, answer)| answer)? {
            Outcome::Granted { .. } | Outcome::Extended | Outcome::Released { .. } => Ok(()),
            _ => Err(Fault::Server {
                message: "the node has not kept the lock's key".into(),
            }),
        }
    }
}
