//! The ways to end a client: with or without asking its holders to stop (L3).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use super::Redlock;
use super::partitions::Partition;
use crate::options::MAX_TTL;
use crate::protocol::ttl::whole_seconds;
use crate::sys::coop::cooperative;
use crate::sys::join::join_all;
use crate::sys::log;
use crate::sys::running_calls::End;
use crate::sys::timer::{sleep_until, timeout};

/// How long a shutdown waits for leases that are about to be dropped. tokio drops an aborted task only when a worker gets to it.
const ABORT_DELAY: Duration = Duration::from_millis(250);
/// No key outlives this limit, and a longer one could overflow a timer.
const LONGEST_LIMIT: Duration = MAX_TTL.saturating_mul(2);
/// How long a drain waits for the other nodes, once a quorum has confirmed each deletion.
const TIME_FOR_MINORITY: Duration = Duration::from_secs(1);
/// How often a drain looks for that quorum, which depends on replies, on the nodes' health, and on the node set.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const MAX_NAMES_SHOWN: usize = 20;

/// [`Redlock::drain`] has reached its limit. If the process exits now, the remaining locks stay blocked until their
/// keys expire. The message gives that time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.describe())]
#[non_exhaustive]
pub struct NotDrained {
    /// The resources whose holders have not stopped, or have ended with the runtime and left their locks. Empty if all holders have
    /// stopped, but no quorum has confirmed a release.
    pub resources: Vec<Arc<str>>,
    blocked_for: Duration,
    /// Whether any lease still has an owner, who could release it.
    has_owners: bool,
}

impl NotDrained {
    fn describe(&self) -> String {
        let (resources, time) = (&self.resources, humantime::format_duration(self.blocked_for));
        if resources.is_empty() {
            return format!(
                "all holders have stopped, but no quorum has confirmed that their keys are deleted. After an exit, \
                 the locks may stay blocked for up to {time}. Give drain more time"
            );
        }
        let mut names: Vec<_> = resources
            .iter()
            .take(MAX_NAMES_SHOWN)
            .map(|name| format!("{name:?}"))
            .collect();
        if resources.len() > names.len() {
            names.push(format!("and {} more", resources.len() - names.len()));
        }
        let advice = if self.has_owners {
            "End their work and drop their leases first, to free them"
        } else {
            "Call drain before the runtime ends"
        };
        format!(
            "these locks are still in use, and were not released: {}. After an exit, they may stay blocked for up to \
             {time}. {advice}",
            names.join(", ")
        )
    }
}

/// # Shutting down
impl Redlock {
    /// Shuts down, asks all holders to stop, and waits for their releases, for `limit` at most. Call it before the runtime ends,
    /// because the background deletions stop with the runtime.
    ///
    /// Drop or release your own leases first, or this call waits for them until `limit`, and fails.
    ///
    /// Holders learn of the request through [`cancellation_token`](crate::LeaseHandle::cancellation_token) or
    /// [`asked_to_stop`](crate::LeaseHandle::asked_to_stop). Their work is not dropped, and their leases are renewed until it ends. So
    /// no lock becomes free while its work runs. Acquires fail as after [`shutdown_within`](Self::shutdown_within), also those of that work.
    ///
    /// That also holds for blocking work that owns a [`Lease`](crate::Lease) and outlasts `limit` and the runtime: a thread of the
    /// client then renews the lease, and releases it. If the nodes admit no new connection, the lease is lost at its deadline.
    ///
    /// A lease that is dropped while the client's runtime drops its tasks keeps its lock until the TTL is over, because a thread that
    /// such a task has started may work on. Until then, a later call fails.
    ///
    /// The lock is held throughout, so `run` returns what the work returns. Work that stops early must say so with an error: `Ok`
    /// marks a period as done.
    ///
    /// A quorum is enough: once it has confirmed each release, the other nodes get at most one more second, within `limit`. Their
    /// deletions go on in the background.
    ///
    /// If an attempt got no reply, as during a stall, the deletion of its keys is final only after a request timeout. So let `limit`
    /// allow for a tenth of the longest lease TTL, or for the [`node_budget`](crate::RedlockBuilder::node_budget) that you have chosen.
    ///
    /// With a TTL above the guard window, let `limit` be 20 s or more. The exit discards a release that a cut in the
    /// network has delayed, and the keys then block the lock for their whole TTL.
    ///
    /// This program keeps two leases for as long as it runs:
    ///
    /// ```rust
    /// async fn serve(redlock: &quorlock::Redlock) -> anyhow::Result<()> {
    ///     let instance = redlock.lock("instance").await?;
    ///     let shard = redlock.lock("shard:3").await?;
    ///     tokio::spawn(async move {
    ///         shard.cancellation_token().cancelled().await; // meanwhile, work on the shard
    ///         drop(shard);
    ///     });
    ///     let stop = instance.cancellation_token();
    ///     let served = stop.run_until_cancelled(async { /* serve until a signal */ }).await;
    ///     drop(instance);
    ///     redlock.drain(std::time::Duration::from_secs(5)).await?;
    ///     // `served` is `None` if a loss of the lease or `quorlock break` has cancelled the token first.
    ///     served.ok_or_else(|| anyhow::anyhow!("the lock was lost or broken"))
    /// }
    /// ```
    ///
    /// # Errors
    /// [`NotDrained`] names the leases that remain at the limit. It names none if all holders have stopped, but no quorum has confirmed
    /// their releases, as in an outage.
    ///
    /// # Cancel safety
    /// Cancel safe; the request to stop stays.
    pub async fn drain(&self, limit: Duration) -> Result<(), NotDrained> {
        self.drain_boxed(limit).await
    }

    #[inline(never)]
    fn drain_boxed(&self, limit: Duration) -> BoxFuture<'_, Result<(), NotDrained>> {
        Box::pin(cooperative(async move {
            let context = &self.inner.context;
            // In a forked child, all leases and deletions are the parent's (L12).
            if context.runtime.has_lost_threads() {
                return Ok(());
            }
            self.refuse_acquires();
            self.inner.leases.stop.cancel();
            let limit = limit.min(LONGEST_LIMIT);
            let began = Instant::now();
            let is_in_time = timeout(&context.runtime, limit, self.until_drained())
                .await
                .is_some();
            let resources = self.inner.leases.resources();
            if !resources.is_empty() || !(is_in_time || self.is_drained()) {
                return Err(self.not_drained(resources));
            }
            let time_left = limit.saturating_sub(began.elapsed());
            let rest = join_all(self.inner.partitions.started().map(Partition::finish_drain));
            timeout(&context.runtime, time_left.min(TIME_FOR_MINORITY), rest).await;
            Ok(())
        }))
    }

    /// Describes what an exit would leave blocked, and for how long.
    fn not_drained(&self, resources: Vec<Arc<str>>) -> NotDrained {
        let (leases, now) = (&self.inner.leases, Instant::now());
        let partitions = self.inner.partitions.started();
        let deleted = partitions.filter_map(|partition| partition.cleanup.unconfirmed_until());
        let ended = deleted
            .chain(leases.last_unreleased_expiry())
            .map(|expiry| expiry - now);
        let in_use = leases.all().into_iter().map(|lease| lease.longest_block());
        NotDrained {
            resources,
            blocked_for: whole_seconds(ended.chain(in_use).max().unwrap_or_default()),
            has_owners: !leases.is_empty(),
        }
    }

    fn is_drained(&self) -> bool {
        let mut partitions = self.inner.partitions.started();
        self.inner.leases.is_empty() && partitions.all(|partition| partition.cleanup.is_confirmed_by_quorum())
    }

    async fn until_drained(&self) {
        let context = &self.inner.context;
        self.inner.leases.all_ended().await;
        let on_all_nodes = join_all(
            self.inner
                .partitions
                .started()
                .map(|partition| partition.cleanup.finished()),
        );
        let on_a_quorum = async {
            while !self.is_drained() {
                sleep_until(&context.runtime, Instant::now() + QUORUM_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            _ = on_all_nodes => {}
            () = on_a_quorum => {}
        }
    }

    /// Refuses new locks, ends running acquires with [`AcquireError::ShutDown`](crate::AcquireError::ShutDown), and waits until
    /// leftover keys are gone from the nodes, for `limit` at most. Unlike [`drain`](Self::drain), it asks no holder to stop. Call
    /// it before the runtime ends, because the background deletions stop with the runtime.
    ///
    /// Returns whether all leftover keys are gone. Any others expire within their TTL, so `false` needs no action.
    ///
    /// Acquires end even if their futures are kept and not polled. Dropped leases, lost attempts and cancelled calls leave keys, which
    /// are deleted or expire. Whatever the limit, the wait is at most the longest key TTL in use, plus five request timeouts and two
    /// seconds. A single node that is down can cause that whole wait, whereas `drain` needs only a quorum.
    ///
    /// Leases get a quarter of a second to end, which covers those of aborted tasks. The others stay held, and a warning names them.
    /// They are no leftovers.
    ///
    /// # Cancel safety
    /// Cancel safe; the deletions go on.
    #[doc(alias = "shutdown")]
    pub async fn shutdown_within(&self, limit: Duration) -> bool {
        let shutdown = self.shut_down(ABORT_DELAY.min(limit / 2));
        let in_time = timeout(&self.inner.context.runtime, limit.min(LONGEST_LIMIT), shutdown);
        cooperative(in_time).boxed().await.is_some()
    }

    #[inline(never)]
    fn shut_down(&self, wait_for_leases: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let context = &self.inner.context;
            // In a forked child, all leases and deletions are the parent's (L12).
            if context.runtime.has_lost_threads() {
                return;
            }
            self.refuse_acquires();
            if !wait_for_leases.is_zero() {
                timeout(&context.runtime, wait_for_leases, self.inner.leases.all_ended()).await;
            }
            let resources = self.inner.leases.resources();
            if !resources.is_empty() {
                log::warn!(target: "quorlock::lease", "shutting down: {}", self.not_drained(resources));
            }
            join_all(self.inner.partitions.started().map(Partition::shut_down)).await;
        })
    }

    fn refuse_acquires(&self) {
        self.inner.acquires.end(End::ShutDown);
        self.inner.context.closed.cancel();
    }
}
