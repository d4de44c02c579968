//! Calls for operators: inspect, list and break locks; attach leases that outlive a process.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use super::Redlock;
use crate::error::{AttachError, ReleaseOutcome};
use crate::lock::acquire::attach::Attach;
use crate::lock::inspect::{Inspection, Inspector, Locks, NodeMarks};
use crate::lock::lease::{DetachedLease, Lease};
use crate::node::votes::Votes;
use crate::node::{Fault, Holder, Node, OwnerToken};
use crate::options::{self, ConfigError, LockOptions};
use crate::protocol::group::Kind;
use crate::schedule::occurrence::Occurrence;
use crate::sys::metrics::OutcomeGuard;
use crate::sys::timer::timeout;

/// How long a node may take to answer an operator.
const BUDGET: Duration = Duration::from_secs(5);

impl Redlock {
    /// Returns the answers of all nodes, or the name and the fault of one that gave none.
    pub(super) async fn ask_all_nodes<T>(
        &self,
        ask: impl Fn(&Arc<dyn Node>) -> BoxFuture<'static, Result<T, Fault>>,
    ) -> Result<Vec<T>, (Arc<str>, Fault)> {
        let context = &self.inner.context;
        let mut nodes = Vec::new();
        for partition in self.inner.partitions.all() {
            partition.context.connected().await;
            nodes.extend_from_slice(&partition.context.nodes());
        }
        let asked = nodes
            .iter()
            .map(|node| timeout(&context.runtime, BUDGET, ask(node)));
        let answers = join_all(Vec::from_iter(asked)).await;
        let named = |(node, answer): (&Arc<dyn Node>, Option<Result<T, Fault>>)| {
            let answer = answer.unwrap_or(Err(Fault::Timeout { after: BUDGET }));
            answer.map_err(|fault| (node.name().clone(), fault))
        };
        nodes.iter().zip(answers).map(named).collect()
    }

    /// Reads from all nodes who has a lock, without taking it. Takes three seconds at most: a node that does not answer within two
    /// is a fault.
    ///
    /// The answer may be out of date when it arrives: do not use it to justify a write.
    ///
    /// # Errors
    /// [`ConfigError`] if the name is invalid.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn inspect(&self, resource: impl AsRef<str>) -> Result<Inspection, ConfigError> {
        let resource: Arc<str> = resource.as_ref().into();
        let key = options::key(&self.inner.prefix, &resource)?;
        Ok(self
            .inner
            .inspector_of(&resource)
            .await
            .inspect(resource, key)
            .await)
    }

    /// Lists the locks under the prefix whose names match a pattern of Redis (`*` for all), from all nodes, without taking them.
    /// Needs the right `+scan`.
    ///
    /// Memory does not grow with the number of locks. Each node is busy for less than a millisecond at a time.
    ///
    /// ```no_run
    /// # async fn example(redlock: quorlock::Redlock) {
    /// let mut locks = redlock.locks("*");
    /// while let Some(lock) = locks.next().await {
    ///     println!("{}: {}", lock.resource, lock.status);
    /// }
    /// # }
    /// ```
    pub fn locks(&self, pattern: &str) -> Locks {
        Locks::new(self.inspectors(), pattern, false)
    }

    /// As [`locks`](Self::locks), but also lists free locks that still have a counter of fencing tokens.
    pub fn locks_and_counters(&self, pattern: &str) -> Locks {
        Locks::new(self.inspectors(), pattern, true)
    }

    fn inspectors(&self) -> impl Iterator<Item = Inspector> {
        self.inner
            .partitions
            .all()
            .into_iter()
            .map(|partition| self.inner.inspector(partition))
    }

    /// Asks the holder `owner` to stop its work and release the lock, so that the next holder does not work beside it. Follow it with
    /// [`break_lock`](Self::break_lock). Returns whether the holder has released the lock.
    ///
    /// `quorlock run`, `lead` and `hold` answer, and so does a lease that awaits [`asked_to_stop`](crate::LeaseHandle::asked_to_stop).
    /// A holder listens from one second after its acquire, and has `patience` to answer. One that answers also gets the time that its
    /// lock had left.
    ///
    /// # Errors
    /// [`ConfigError`] if the name is invalid.
    ///
    /// # Cancel safety
    /// Dropping the future does not take the request back.
    pub async fn ask_to_stop(
        &self,
        resource: impl AsRef<str>,
        owner: OwnerToken,
        patience: std::time::Duration,
    ) -> Result<bool, ConfigError> {
        let key = options::key(&self.inner.prefix, resource.as_ref())?;
        let resource: Arc<str> = resource.as_ref().into();
        let inspector = self.inner.inspector_of(&resource).await;
        Ok(inspector.ask_to_stop(resource, key, owner, patience).await)
    }

    /// Takes a lock away from its holder: deletes its keys where they hold `owner`, which [`inspect`](Self::inspect) has shown.
    /// Another holder's keys stay.
    ///
    /// A lease with a watchdog ends as [`Gone`](crate::LossReason::Gone). If its TTL exceeds 3 s and its client may subscribe, it
    /// listens for a break from one second after its acquire. Any other lease learns of the break with its next renewal. A holder that
    /// hangs does not notice, and may write when it wakes up: only a store that checks fencing tokens refuses that.
    ///
    /// Returns each node's answer, after two seconds at most: [`Released`](crate::node::Reply::Released) if it deleted the key,
    /// [`Missing`](crate::node::Reply::Missing), or [`Foreign`](crate::node::Reply::Foreign) for another owner's key. If less than
    /// a quorum deleted it, the lease goes on, and sets the key again. While the set is [changing](crate::change), the answers are those
    /// of the old nodes. If no quorum of the new nodes has answered, they are those of the new nodes.
    ///
    /// # Errors
    /// [`ConfigError`] if the name is invalid.
    ///
    /// # Cancel safety
    /// Dropping the future does not take the deletions back.
    pub async fn break_lock(
        &self,
        resource: impl AsRef<str>,
        owner: OwnerToken,
    ) -> Result<Votes, ConfigError> {
        let key = options::key(&self.inner.prefix, resource.as_ref())?;
        let inspector = self.inner.inspector_of(resource.as_ref()).await;
        Ok(inspector.break_lock(key, owner).await)
    }

    /// Deletes a lock's counters of fencing tokens where they are ten years or more ahead of the nodes' clocks. No client takes a token
    /// from such a counter, so a quorum of them blocks the lock. The next grant starts from the clock. Other counters, and the lock's
    /// keys, stay.
    ///
    /// Returns each node's answer, after two seconds at most: [`Released`](crate::node::Reply::Released) if it deleted the counter,
    /// [`Missing`](crate::node::Reply::Missing) if it has no such counter.
    ///
    /// # Errors
    /// [`ConfigError`] if the name is invalid.
    ///
    /// # Cancel safety
    /// Dropping the future does not take the deletions back.
    pub async fn break_counter(&self, resource: impl AsRef<str>) -> Result<Votes, ConfigError> {
        let key = options::key(&self.inner.prefix, resource.as_ref())?;
        let inspector = self.inner.inspector_of(resource.as_ref()).await;
        Ok(inspector.break_counter(key).await)
    }

    /// Lists what each node remembers of a lock's [scheduled work](crate::LockRequest::run_once): the periods and keys that are done,
    /// or have had attempts. Changes nothing. Needs the right `+scan`, and scans all keys of each node.
    ///
    /// # Errors
    /// [`ConfigError`] if the name is invalid.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn marks(&self, resource: impl AsRef<str>) -> Result<Vec<NodeMarks>, ConfigError> {
        let key = options::key(&self.inner.prefix, resource.as_ref())?;
        let inspector = self.inner.inspector_of(resource.as_ref()).await;
        Ok(inspector.marks(&key).await)
    }

    /// Returns for each of these calendar periods or named occurrences whether the lock's work is done; `None` if that is unknown.
    /// Changes nothing, and needs no `+scan`.
    #[doc(hidden)]
    pub async fn are_done(
        &self,
        resource: &str,
        occurrences: &[Occurrence],
    ) -> Result<Vec<Option<bool>>, ConfigError> {
        let key = options::key(&self.inner.prefix, resource)?;
        let inspector = self.inner.inspector_of(resource).await;
        Ok(inspector.are_done(&key, occurrences).await)
    }

    /// Deletes one of a lock's [marks](Self::marks) by its [name](crate::MarkState::name), so that its work can be done again.
    ///
    /// Returns each node's answer, after two seconds at most: [`Released`](crate::node::Reply::Released) if it deleted the mark,
    /// [`Missing`](crate::node::Reply::Missing) if it has no such mark. Repeat the call until all nodes have answered: a mark that
    /// remains on one node still counts, and the next holder copies it to the others.
    ///
    /// # Errors
    /// [`ConfigError`] if the lock's name is invalid.
    ///
    /// # Cancel safety
    /// Dropping the future does not take the deletions back.
    pub async fn break_mark(&self, resource: impl AsRef<str>, mark: &str) -> Result<Votes, ConfigError> {
        let key = options::key(&self.inner.prefix, resource.as_ref())?;
        let inspector = self.inner.inspector_of(resource.as_ref()).await;
        Ok(inspector.break_mark(key, mark.into()).await)
    }

    /// Writes a key that expires to each node, and deletes it. Returns how long the write took, or why the node refuses writes now,
    /// in the order of [`nodes`](Self::nodes). A node that does not answer within two seconds is a fault.
    ///
    /// # Cancel safety
    /// Cancel safe: what was written expires within ten seconds.
    #[doc(hidden)]
    pub async fn check_writes(&self) -> Vec<Result<Duration, Fault>> {
        let partitions = self.inner.partitions.started();
        let inspectors = Vec::from_iter(partitions.map(|partition| self.inner.inspector(partition)));
        join_all(inspectors.iter().map(Inspector::check_writes))
            .await
            .concat()
    }

    /// Resumes a lease that was [detached](Lease::detach), here or in another process: asks the nodes to keep the lock for its TTL from
    /// now. The lease has the same fencing token, and the same [limits](DetachedLease#limits).
    ///
    /// Nodes that have lost the key have it again when this returns. A node that hangs delays that by about half a second.
    ///
    /// Attach a lease in one process at a time. If two processes attach it, both hold the lock.
    ///
    /// # Errors
    /// [`AttachError::Lost`] if the lock is no longer this lease's; [`AttachError::NoQuorum`] if too few nodes answered.
    /// [`AttachError::NotIssued`] if the handle's token is too large; [`AttachError::Config`] if its TTL is longer than this manager
    /// [allows](crate::LockRequest::ttl); [`AttachError::Observer`] if this manager only observes.
    ///
    /// # Cancel safety
    /// Cancel safe: nodes may keep the lock for longer.
    pub async fn attach(&self, detached: &DetachedLease) -> Result<Lease, AttachError> {
        if self.inner.defaults().only_observes {
            return Err(AttachError::Observer);
        }
        let options = LockOptions {
            ttl: Some(detached.ttl()),
            fencing: detached.token.is_some(),
            ..self.inner.defaults()
        };
        self.detached(detached, &options).await?.attach().await
    }

    /// Releases a lease that was [detached](Lease::detach), here or in another process. The handle's TTL and fencing token are ignored.
    /// Nodes that fail are retried for this manager's default TTL.
    ///
    /// If the set has [changed](crate::change) to nodes that this manager may not connect to, nothing is deleted, and the outcome is
    /// [`Uncertain`](ReleaseOutcome::Uncertain).
    ///
    /// # Errors
    /// [`ConfigError`] if its name is invalid for this manager.
    ///
    /// # Cancel safety
    /// If the future is dropped, the release goes on in the background.
    pub async fn release_detached(&self, detached: &DetachedLease) -> Result<ReleaseOutcome, ConfigError> {
        let release = self.detached(detached, &self.inner.defaults()).await?;
        let pending = OutcomeGuard::release(None);
        let outcome = release.release().await;
        pending.ended(outcome.kind());
        tracing::debug!(target: "quorlock::lease", resource = detached.resource(), outcome = outcome.kind(), "detached lease released");
        Ok(outcome)
    }

    async fn detached<'a>(
        &'a self,
        detached: &'a DetachedLease,
        options: &LockOptions,
    ) -> Result<Attach<'a>, ConfigError> {
        let key = options::key(&self.inner.prefix, detached.resource())?;
        let partition = self.inner.partitions.connected(detached.resource()).await;
        let options = LockOptions {
            is_shared: detached.kind == Kind::Reader,
            permits: detached.kind.limit().map(usize::from),
            ..options.clone()
        };
        let settings = partition.under_window(options).settings()?;
        Ok(Attach {
            context: &partition.context,
            cleanup: &partition.cleanup,
            queues: &partition.queues,
            key,
            settings,
            detached,
        })
    }

    /// Returns the holder with its description, if a node has it. Takes a second at most. The nodes are not asked again for five
    /// seconds.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn identify(&self, holder: Holder) -> Holder {
        // A client describes itself only in the partitions that it uses.
        let partitions = self.inner.partitions.started();
        let asked = Vec::from_iter(partitions.map(|partition| partition.clients.identify(holder.clone())));
        let info = join_all(asked).await.into_iter().find_map(|found| found.info);
        Holder { info, ..holder }
    }
}
