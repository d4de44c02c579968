//! Lists the locks of one partition's nodes, a page of keys at a time.
//!
//! `SCAN` returns keys in a different order on each node, so the nodes' results cannot be merged as they arrive.
//! Instead, the nodes are scanned one after the other, and a lock is returned during the scan of the first node that
//! has its key. Only one page of keys is in memory at a time.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use futures_util::future::join_all;

use super::inspection::{Inspection, LockStatus};
use super::inspector::Inspector;
use crate::lock::reads;
use crate::node::{Fault, KeyState, KeyValue};
use crate::options::{COUNTER_SUFFIX, is_reserved, literal};
use crate::protocol::quorum::quorum;

/// How many locks one request reads. A server needs about a millisecond for them, if they are plain locks.
const MAX_LOCKS_PER_REQUEST: usize = 256;

/// The progress of listing the locks on one node set.
pub(super) struct Listing {
    inspector: Inspector,
    /// The pattern for locks, then optionally one for counter keys, to find locks that have only such a key. A cell of the table
    /// of counters names no lock.
    patterns: Vec<String>,
    /// The index of the node that is being scanned.
    node: usize,
    /// The index of the current pattern in `patterns`.
    pattern: usize,
    /// The `SCAN` cursor of the next page.
    cursor: u64,
    /// The ID of the connection on which this node's scan began. After a reconnect the server may have restarted, which
    /// would make the cursor invalid.
    connection: Option<u64>,
    /// The first fault of each node. A node that has failed is not read again.
    faults: Vec<Option<Fault>>,
    /// Locks that have been read, but not returned yet.
    ready: VecDeque<Inspection>,
    /// The keys of the current page that have not been read yet, and the cursor of the next page.
    page: Option<(VecDeque<Arc<str>>, Option<u64>)>,
}

impl Listing {
    pub(super) fn new(inspector: Inspector, pattern: &str, counters: bool) -> Listing {
        let faults = vec![None; inspector.nodes.members().len()];
        let pattern = format!("{}{pattern}", literal(&inspector.prefix));
        let counter_pattern = counters.then(|| format!("{pattern}{COUNTER_SUFFIX}"));
        Listing {
            inspector,
            patterns: [pattern].into_iter().chain(counter_pattern).collect(),
            node: 0,
            pattern: 0,
            cursor: 0,
            connection: None,
            faults,
            ready: VecDeque::new(),
            page: None,
        }
    }

    /// Returns the next lock; `None` after the last one. If a call is dropped, the next one returns the same lock.
    pub(super) async fn next(&mut self) -> Option<Inspection> {
        self.inspector.context.connected().await;
        loop {
            if let Some(lock) = self.ready.front().cloned() {
                let lock = self.inspector.with_clients(lock).await;
                self.ready.pop_front();
                return Some(lock);
            }
            if self.node == self.inspector.nodes.members().len() {
                return None;
            }
            reads::await_admission(&self.inspector.context).await;
            match &self.page {
                None => self.read_page().await,
                Some((keys, next)) if keys.is_empty() => self.next_page(*next),
                Some((keys, _)) => {
                    let keys = keys.iter().take(MAX_LOCKS_PER_REQUEST).cloned().collect();
                    self.read_locks(keys).await;
                }
            }
        }
    }

    pub(super) fn faults(&self) -> impl Iterator<Item = (&Arc<str>, &Fault)> {
        let names = self.inspector.nodes.iter().map(|node| node.name());
        names
            .zip(&self.faults)
            .filter_map(|(name, fault)| Some((name, fault.as_ref()?)))
    }

    pub(super) fn listed(&self) -> impl Iterator<Item = &Arc<str>> {
        let names = self.inspector.nodes.iter().map(|node| node.name());
        let listed = names.zip(&self.faults).take(self.node);
        listed.filter_map(|(name, fault)| fault.is_none().then_some(name))
    }

    /// Reads one page of keys.
    async fn read_page(&mut self) {
        let node = &self.inspector.nodes[self.node];
        let scan = || node.admin().scan(&self.patterns[self.pattern], self.cursor);
        let page = self
            .inspector
            .read_page(self.node, self.cursor, &mut self.connection, scan)
            .await;
        match page {
            Ok(page) => self.page = Some((self.keys_of_locks(&page.keys).into(), page.next)),
            Err(fault) => {
                self.faults[self.node] = Some(fault);
                self.next_node();
            }
        }
    }

    /// Reads the locks for the next keys of the page.
    async fn read_locks(&mut self, keys: Vec<Arc<str>>) {
        let count = keys.len();
        let new = self.without_listed(keys).await;
        let found = self.inspect(new).await;
        // Advance only after the last await, so that a dropped call can be repeated.
        self.ready.extend(found);
        if let Some((keys, _)) = &mut self.page {
            keys.drain(..count);
        }
    }

    /// Moves to the next page, pattern or node.
    fn next_page(&mut self, next: Option<u64>) {
        self.page = None;
        match next {
            Some(next) => self.cursor = next,
            None if self.pattern + 1 < self.patterns.len() => {
                self.pattern += 1;
                self.cursor = 0;
            }
            None => self.next_node(),
        }
    }

    fn next_node(&mut self) {
        self.node += 1;
        self.pattern = 0;
        self.cursor = 0;
    }

    fn includes_counters(&self) -> bool {
        self.patterns.len() > 1
    }

    /// Returns the lock keys for a page of scanned keys, without duplicates. A fencing counter's key is mapped to its
    /// lock's key.
    fn keys_of_locks(&self, keys: &[Arc<str>]) -> Vec<Arc<str>> {
        let mut locks = BTreeSet::new();
        for key in keys {
            match key.strip_suffix(COUNTER_SUFFIX) {
                Some(lock) if self.pattern == 1 => {
                    locks.insert(lock.into());
                }
                None if self.pattern == 0 && !is_reserved(key) => {
                    locks.insert(key.clone());
                }
                _ => {}
            }
        }
        // A lock key is the prefix plus a non-empty name. A faulty server may return keys that do not match the
        // pattern.
        locks.retain(|lock: &Arc<str>| self.resource(lock).is_some_and(|name| !name.is_empty()));
        locks.into_iter().collect()
    }

    fn resource<'a>(&self, key: &'a str) -> Option<&'a str> {
        key.strip_prefix(&*self.inspector.prefix)
    }

    /// Removes the keys of locks that were already returned, during the scan of an earlier node or of this node's first
    /// pattern.
    async fn without_listed(&mut self, mut keys: Vec<Arc<str>>) -> Vec<Arc<str>> {
        for earlier in 0..self.node + self.pattern {
            if keys.is_empty() {
                break;
            }
            if self.faults[earlier].is_some() {
                continue;
            }
            // Most locks are on all nodes.
            let has_all = || self.inspector.nodes[earlier].admin().has_all(&keys);
            match self.inspector.read_node(earlier, has_all).await {
                Ok(true) => return Vec::new(),
                Ok(false) => {}
                Err(fault) => {
                    self.faults[earlier] = Some(fault);
                    continue;
                }
            }
            match self.inspector.read(earlier, keys.clone().into()).await {
                Ok(states) => {
                    let mut states = states.iter();
                    keys.retain(|_| {
                        !states
                            .next()
                            .is_some_and(|state| self.was_returned(earlier, state))
                    });
                }
                Err(fault) => self.faults[earlier] = Some(fault),
            }
        }
        keys
    }

    /// Returns whether a finished scan of `node` has returned a lock that has this state on that node.
    fn was_returned(&self, node: usize, state: &KeyState) -> bool {
        if node < self.node {
            self.is_listed(state)
        } else {
            // On the current node, only the scan for lock keys has finished, not the scan for counters.
            state.value != KeyValue::Free
        }
    }

    /// Returns whether scanning a node finds a lock that has this state on that node.
    fn is_listed(&self, state: &KeyState) -> bool {
        state.value != KeyValue::Free || self.includes_counters() && state.counter_with_key().is_some()
    }

    async fn inspect(&mut self, keys: Vec<Arc<str>>) -> Vec<Inspection> {
        if keys.is_empty() {
            return Vec::new();
        }
        let keys: Arc<[Arc<str>]> = keys.into();
        let nodes = 0..self.inspector.nodes.members().len();
        // Read only a minority at a time, so that an acquire always finds a quorum that is not busy with this read.
        let minority = (nodes.len() - quorum(nodes.len())).max(1);
        let mut answers = Vec::with_capacity(nodes.len());
        while answers.len() < nodes.len() {
            let next = nodes.clone().skip(answers.len()).take(minority);
            for answer in join_all(next.map(|node| self.read(node, keys.clone()))).await {
                // Record the fault at once: the caller may drop this future before the other nodes answer.
                self.record_fault(answers.len(), &answer);
                answers.push(answer);
            }
        }
        let (partial, mut found): (Vec<Inspection>, Vec<Inspection>) = self
            .inspections(&keys, &answers)
            .partition(|lock| lock.status == LockStatus::Partial);
        if !partial.is_empty() {
            // A lock that was taken or released between the reads seems to be on only a minority of nodes. Read it again, from all
            // nodes at once.
            let keys: Arc<[Arc<str>]> = partial
                .iter()
                .map(|lock| format!("{}{}", self.inspector.prefix, lock.resource).into())
                .collect();
            let again = join_all(nodes.map(|node| self.read(node, keys.clone()))).await;
            for (node, answer) in again.iter().enumerate() {
                self.record_fault(node, answer);
            }
            found.extend(self.inspections(&keys, &again));
        }
        // Skip locks that were released or have expired since the page was scanned.
        found.retain(|lock| lock.states().any(|state| self.is_listed(state)));
        found
    }

    /// Keeps the node's first fault.
    fn record_fault(&mut self, node: usize, answer: &Result<Vec<KeyState>, Fault>) {
        if let Err(fault) = answer {
            self.faults[node].get_or_insert_with(|| fault.clone());
        }
    }

    /// Reads keys from one node. A node that has failed before is not asked.
    async fn read(&self, node: usize, keys: Arc<[Arc<str>]>) -> Result<Vec<KeyState>, Fault> {
        match &self.faults[node] {
            Some(fault) => Err(fault.clone()),
            None => self.inspector.read_with_queues(node, keys).await,
        }
    }

    fn inspections(
        &self,
        keys: &[Arc<str>],
        answers: &[Result<Vec<KeyState>, Fault>],
    ) -> impl Iterator<Item = Inspection> {
        keys.iter().enumerate().map(|(number, key)| {
            let resource = self.resource(key).unwrap_or(key);
            Inspection::new(resource.into(), self.inspector.on_each_node(answers, number))
        })
    }
}

#[cfg(feature = "simulation")]
#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::time::Duration;

    use futures_util::future::{BoxFuture, FutureExt, ready};

    use super::*;
    use crate::Redlock;
    use crate::node::{KeyPage, OwnerToken, Reply};
    use crate::testing::simulation::{Admin, Node, Request};

    /// A node with one lock. The lock is released after `held_for` reads, counted over all nodes.
    #[derive(Debug)]
    struct FakeNode {
        name: Arc<str>,
        reads: Arc<AtomicUsize>,
        held_for: usize,
    }

    impl Node for FakeNode {
        fn name(&self) -> &Arc<str> {
            &self.name
        }

        fn call(&self, _: Request, _: Duration) -> BoxFuture<'static, Result<Reply, Fault>> {
            ready(Err(Fault::Loading)).boxed()
        }

        fn inspect(&self, keys: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>> {
            let value = if self.reads.fetch_add(1, SeqCst) < self.held_for {
                KeyValue::Owner(OwnerToken::from(1))
            } else {
                KeyValue::Free
            };
            let state = KeyState::new(value, Some(Duration::from_secs(1)), None);
            ready(Ok(vec![state; keys.len()])).boxed()
        }

        fn admin(&self) -> &dyn Admin {
            self
        }
    }

    impl Admin for FakeNode {
        fn scan(&self, _: &str, _: u64) -> BoxFuture<'static, Result<KeyPage, Fault>> {
            ready(Ok(KeyPage::new(vec!["quorlock:job".into()], None))).boxed()
        }
    }

    async fn listed(held_for: usize) -> Option<Inspection> {
        let reads = Arc::new(AtomicUsize::new(0));
        let node = |number| -> Arc<dyn Node> {
            Arc::new(FakeNode {
                name: format!("node{number}").into(),
                reads: reads.clone(),
                held_for,
            })
        };
        let redlock = Redlock::builder()
            .custom_nodes((0..5).map(node).collect())
            .unwrap();
        redlock.locks("*").next().await
    }

    #[tokio::test]
    async fn lock_released_during_listing_is_not_partial() {
        assert_eq!(listed(2).await, None);
        assert_eq!(listed(5).await.map(|lock| lock.status), Some(LockStatus::Held));
    }
}
