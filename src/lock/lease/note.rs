//! Keeps a lease's note on the nodes, where inspections and observers read it (H7).
//!
//! A note has requests of its own, so no fault of a note can fail an acquire, a renewal or a release.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, Stream, StreamExt};
use tokio_util::sync::CancellationToken;

use super::shared::SharedLease;
use crate::node::inspection::Note;
use crate::node::{Fault, OwnerToken};
use crate::protocol::quorum::quorum;
use crate::request::Nodes;
use crate::sys::log;
use crate::sys::timer::timeout;

const LOG_TARGET: &str = "quorlock::lease::note";

/// Keeps `text` on the nodes until the lease ends, unless the lease has a note already. The returned future waits until a quorum has the
/// note, or cannot get it.
pub(super) fn start(lease: Arc<SharedLease>, text: Arc<str>) -> impl Future<Output = ()> {
    let settled = CancellationToken::new();
    if lease.note.set(text.clone()).is_err() {
        settled.cancel();
    } else {
        let task = keep(lease.clone(), text, settled.clone());
        lease.client().runtime.spawn(task);
    }
    async move { wait_for_quorum(&lease, &settled).await }
}

/// Lets the second client keep the note of a lease that it has rescued (L14).
pub(super) fn resume(lease: &Arc<SharedLease>) {
    if let Some(text) = lease.note.get() {
        let settled = CancellationToken::new();
        settled.cancel();
        let task = keep(lease.clone(), text.clone(), settled);
        lease.client().runtime.spawn(task);
    }
}

/// Stores the note of a lease whose TTL has grown, and waits until a quorum has the note, or cannot get it. The task that keeps the note
/// is not enough, because the process may detach the lease and exit before that task runs.
pub(super) async fn store_for_longer_ttl(lease: &SharedLease, text: &str) {
    let settled = CancellationToken::new();
    tokio::select! {
        biased;
        () = lease.ended() => {}
        () = store_and_idle(lease, text, &settled) => {}
        () = wait_for_quorum(lease, &settled) => {}
    }
}

async fn wait_for_quorum(lease: &SharedLease, settled: &CancellationToken) {
    // Nodes that hang must not use up the lease.
    let limit = lease.settings().request_timeout.min(lease.remaining() / 4);
    timeout(lease.runtime(), limit, settled.cancelled()).await;
}

/// Stores the note now and after each renewal, which also reaches nodes that were repaired or have joined. Removes it at the release.
async fn keep(lease: Arc<SharedLease>, text: Arc<str>, settled: CancellationToken) {
    loop {
        let changes = lease.changes.count();
        // This drops an unfinished store, which must not be repeated behind the removal (T13).
        tokio::select! {
            biased;
            () = lease.ended() => break,
            _ = lease.changes.after(changes) => {}
            () = store_and_idle(&lease, &text, &settled) => {}
        }
    }
    finish(&lease, &text).await;
}

/// Stores the note on all nodes, and cancels `settled` once a quorum has the note, or cannot get it. Never returns, so the requests to
/// slow nodes live until the lease changes.
async fn store_and_idle(lease: &SharedLease, text: &str, settled: &CancellationToken) {
    let nodes = lease.nodes();
    let mut answers = store(
        &nodes,
        &lease.key,
        &Note::new(lease.owner, text, lease.description_ttl()),
    );
    let request_timeout = lease.settings().request_timeout;
    let mut cause = Fault::Timeout {
        after: request_timeout,
    };
    let count_answers = async {
        let mut stored = 0;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(()) => stored += 1,
                Err(fault) => cause = fault,
            }
            if stored >= quorum(nodes.len()) {
                settled.cancel();
            }
        }
    };
    timeout(lease.runtime(), request_timeout, count_answers).await;
    // Only the first failure is logged, because renewals log the outages that follow.
    if !settled.is_cancelled() {
        log::warn!(target: LOG_TARGET, resource = &*lease.resource, %cause, "the lock is held, but no quorum has stored its note");
    }
    settled.cancel();
    pending::<()>().await;
}

/// Removes the note of a lease that has ended, or stores the note once more if the keys stay. A lost lease's note expires.
async fn finish(lease: &SharedLease, text: &str) {
    let settings = lease.settings();
    let keys_stay = lease.is_detached.load(SeqCst) || lease.now() < lease.started + settings.min_hold;
    // An empty text removes the note.
    let text = if keys_stay { text } else { "" };
    let note = Note::new(lease.owner, text, lease.description_ttl());
    if lease.lock().loss().is_none() {
        let answers = store(&lease.nodes(), &lease.key, &note);
        timeout(lease.runtime(), settings.request_timeout, answers.count()).await;
    }
}

fn store(nodes: &Nodes, key: &Arc<str>, note: &Note) -> impl Stream<Item = Result<(), Fault>> + use<> {
    FuturesUnordered::from_iter(nodes.iter().map(|node| node.admin().store_note(key, note)))
}

/// Reads the note of a lease that is being attached into `found`, and stores that note for `life`.
pub(crate) async fn prolong(
    nodes: Nodes,
    key: &Arc<str>,
    owner: OwnerToken,
    life: Duration,
    found: &mut Option<Arc<str>>,
) {
    let reads = nodes.iter().map(|node| node.inspect(Arc::from([key.clone()])));
    let mut reads = FuturesUnordered::from_iter(reads);
    while let Some(read) = reads.next().await {
        *found = read.iter().flatten().find_map(|state| state.note_of(owner));
        if let Some(text) = found {
            let note = Note::new(owner, text, life);
            store(&nodes, key, &note).count().await;
            return;
        }
    }
}
