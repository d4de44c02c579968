//! Keeps a lease's note on the nodes, where inspections and observers read it (H7).
//!
//! A note has requests of its own, so no fault of a note can fail an acquire, a renewal or a release.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio_util::sync::CancellationToken;

use super::Lease;
use super::shared::SharedLease;
use crate::node::inspection::Note;
use crate::node::{Fault, OwnerToken};
use crate::protocol::quorum::quorum;
use crate::request::Nodes;
use crate::sys::timer::timeout;

const LOG_TARGET: &str = "quorlock::lease::note";

impl Lease {
    /// Keeps `text` on the nodes until the lease ends, unless the lease has a note already. The returned future waits until a quorum has
    /// the note, or cannot get it.
    pub(crate) fn keep_note(&self, text: Arc<str>) -> impl Future<Output = ()> + use<> {
        let (lease, settled) = (self.shared().clone(), CancellationToken::new());
        if lease.has_note.swap(true, SeqCst) {
            settled.cancel();
        } else {
            lease.runtime().spawn(keep(lease.clone(), text, settled.clone()));
        }
        async move {
            // Nodes that hang must not use up the lease.
            let limit = lease.settings().node_budget.min(lease.remaining() / 4);
            timeout(lease.runtime(), limit, settled.cancelled()).await;
        }
    }
}

/// Stores the note now and after each renewal, which also reaches nodes that were repaired or have joined. Removes it at the release.
async fn keep(lease: Arc<SharedLease>, text: Arc<str>, settled: CancellationToken) {
    let mut has_warned = false;
    loop {
        let changes = lease.changes.count();
        let store_and_warn = async {
            let storing = store_and_count(&lease, &text, &settled);
            let after = lease.settings().node_budget;
            let stored = timeout(lease.runtime(), after, storing).await;
            if !settled.is_cancelled() && !has_warned {
                has_warned = true;
                let (resource, cause) = (
                    &*lease.resource,
                    stored.flatten().unwrap_or(Fault::Timeout { after }),
                );
                tracing::warn!(target: LOG_TARGET, resource, %cause, "the lock is held, but no quorum has stored its note");
            }
            settled.cancel();
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = lease.ended() => break,
            _ = lease.changes.after(changes) => {}
            () = store_and_warn => {}
        }
    }
    // The note of a lease whose keys stay expires by itself.
    let settings = lease.settings();
    let is_lost = lease.lock().loss().is_some();
    if !is_lost && !lease.is_detached.load(SeqCst) && lease.now() >= lease.started + settings.min_hold {
        let removals = store(&lease.nodes(), &lease.key, lease.owner, "".into(), Duration::ZERO);
        timeout(lease.runtime(), settings.node_budget, join_all(removals)).await;
    }
}

/// Stores the note on all nodes, and cancels `settled` once a quorum has it. Returns a node's fault, if there is any.
async fn store_and_count(lease: &SharedLease, text: &Arc<str>, settled: &CancellationToken) -> Option<Fault> {
    let nodes = lease.nodes();
    let mut answers =
        FuturesUnordered::from_iter(store(&nodes, &lease.key, lease.owner, text.clone(), lease.ttl()));
    let (mut stored, mut fault) = (0, None);
    while let Some(answer) = answers.next().await {
        stored += usize::from(answer.is_ok());
        fault = fault.or(answer.err());
        if stored >= quorum(nodes.len()) {
            settled.cancel();
        }
    }
    fault
}

/// Returns a request for each node. The note lives for two TTLs, so it outlasts the lock even if the note of one renewal is never sent.
fn store(
    nodes: &Nodes,
    key: &Arc<str>,
    owner: OwnerToken,
    text: Arc<str>,
    ttl: Duration,
) -> Vec<BoxFuture<'static, Result<(), Fault>>> {
    let note = Note {
        owner,
        text,
        life: 2 * ttl,
    };
    nodes
        .iter()
        .map(|node| node.admin().store_note(key, &note))
        .collect()
}

/// Reads the note of a lease that is being attached into `found`, and stores that note for the lease's new TTL.
pub(crate) async fn prolong(
    nodes: Nodes,
    key: &Arc<str>,
    owner: OwnerToken,
    ttl: Duration,
    found: &mut Option<Arc<str>>,
) {
    let mut reads: FuturesUnordered<_> = nodes
        .iter()
        .map(|node| node.inspect(Arc::from([key.clone()])))
        .collect();
    while found.is_none()
        && let Some(read) = reads.next().await
    {
        *found = read.iter().flatten().find_map(|state| state.note_of(owner));
    }
    if let Some(text) = found {
        join_all(store(&nodes, key, owner, text.clone(), ttl)).await;
    }
}
