//! [`LockRequest`]: a builder for one acquire, whose settings override the client's defaults.
//!
//! `settings.rs` has the settings, and this file validates them. `one.rs` acquires a single lock, and `several.rs` a multi-lock.
//! `acquiring.rs` has the future of a single lock's acquire.
//!
//! Each `run` method boxes its closure, and does everything else at the first poll. An `async fn` keeps room for its arguments, so each
//! layer of calls would store the closure again, and a large closure would overflow the stack.

mod acquiring;
// Rustdoc lists methods in the order of these modules.
pub(crate) mod one;
mod settings;
pub(crate) mod several;

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::inner::Inner;
use super::partitions::Partition;
use crate::lock::acquire::AcquireCall;
use crate::lock::acquire::reentry::ScopeLeases;
use crate::lock::deadline::Deadline;
use crate::lock::lease::Lease;
use crate::lock::waiting::{QueueId, Retry, outage_limit};
use crate::options::{self, ConfigError, LockOptions, LockSettings, Purpose, Wait};
use crate::sys::join::join_all;
use crate::sys::log;
use crate::sys::spans::Span;

/// A request for the lock of [`One`] resource, or for those of [`Several`]. Its settings override the client's.
///
/// Awaiting it is the same as awaiting [`acquire`](LockRequest::acquire).
#[derive(Clone, Debug)]
#[must_use = "nothing is locked before the request is awaited, acquired or run"]
pub struct LockRequest<R = One> {
    pub(super) redlock: Arc<Inner>,
    pub(super) resources: R,
    pub(super) options: SharedOptions,
    pub(super) location: &'static Location<'static>,
    /// The scope that created this request. If `None`, the acquire uses the scope that the calling future has entered,
    /// if any.
    pub(super) scope: Option<ScopeLeases>,
    /// Whether the caller has asked this request to wait, as opposed to the client's default.
    pub(super) asks_to_wait: bool,
}

/// The resource of a request from [`lock`](crate::Redlock::lock).
#[derive(Clone, Debug)]
pub struct One(pub(super) Arc<str>);

/// The resources of a request from [`lock_all`](crate::Redlock::lock_all).
#[derive(Clone, Debug)]
pub struct Several(pub(super) BTreeSet<Arc<str>>);

/// The client's defaults, which are copied when the request changes them. A request is part of several futures of a waiting call, so it
/// must be small.
#[derive(Clone, Debug)]
pub(super) struct SharedOptions(Arc<LockOptions>);

impl Deref for SharedOptions {
    type Target = LockOptions;

    fn deref(&self) -> &LockOptions {
        &self.0
    }
}

impl DerefMut for SharedOptions {
    fn deref_mut(&mut self) -> &mut LockOptions {
        Arc::make_mut(&mut self.0)
    }
}

impl<R> LockRequest<R> {
    #[track_caller]
    pub(super) fn new(redlock: Arc<Inner>, resources: R) -> Self {
        LockRequest {
            options: SharedOptions(redlock.defaults.clone()),
            location: Location::caller(),
            redlock,
            resources,
            scope: None,
            asks_to_wait: false,
        }
    }

    /// Limits the request to a single attempt.
    pub(crate) fn without_waiting(mut self) -> Self {
        let location = self.location;
        if self.asks_to_wait && self.redlock.context.history().mark_ignored_wait(location) {
            log::warn!(
                target: "quorlock::acquire",
                %location,
                "within() and forever() have no effect on try_acquire and run_unless_held, which make one attempt: to wait, \
                 call acquire or run, and ask the error is_held()"
            );
        }
        self.options.wait = Wait::Try;
        self
    }

    /// Validates the request's options against the guard window. Logs a warning, once for each label, if
    /// that shortens the lease TTL.
    pub(super) fn settings(&self, partition: &Partition) -> Result<LockSettings, ConfigError> {
        let has_defaults = Arc::ptr_eq(&self.options.0, &self.redlock.defaults);
        let mut settings = if has_defaults && !self.options.uses_history {
            partition.default_settings(&self.options)?
        } else {
            let mut options = LockOptions::clone(&self.options);
            if options.uses_history {
                options.learned_ttl = self.redlock.context.history().ttl(options.label);
            }
            partition.under_window(options).settings()?
        };
        settings.location = Some(self.location);
        if let Some(requested) = settings.requested_ttl
            && !self.has_chosen_time_to_block(requested)
            && self.redlock.context.history().mark_shortened(settings.label)
        {
            let effect = if settings.has_long_keys() {
                let time = settings.key_ttl;
                format!(
                    " only for the lease, which is renewed. The keys get {time:?}, so a crash blocks the lock for that long"
                )
            } else {
                ", and the lease is renewed while it is held".to_owned()
            };
            log::warn!(
                target: "quorlock::acquire",
                label = settings.label,
                "a TTL of {requested:?} is shortened to the guard window of {:?}{effect}",
                settings.lease_ttl
            );
        }
        Ok(settings)
    }

    /// Returns whether the caller has limited its hold to the `requested` TTL, and the keys last for that hold.
    fn has_chosen_time_to_block(&self, requested: Duration) -> bool {
        self.options.purpose == Purpose::NewLease
            && self.options.max_hold.is_some_and(|limit| limit <= requested)
    }

    /// Gives new leases the request's note, if it has one.
    pub(super) async fn store_note(&self, leases: &[Lease]) {
        if let Some(note) = &self.options.note {
            keep_note_on_all(leases, note.clone()).await;
        }
    }

    /// Returns the scope that this request belongs to, if any.
    pub(super) fn scope(&self) -> Option<ScopeLeases> {
        self.scope.clone().or_else(|| self.redlock.installed_scope())
    }

    /// Validates the name of `resource`, and builds the state of a call that began at `started`. Sends nothing.
    pub(super) fn build_call(
        &self,
        resource: &Arc<str>,
        partition: &Partition,
        settings: LockSettings,
        started: Instant,
    ) -> Result<AcquireCall, ConfigError> {
        let key = options::key(&self.redlock.prefix, resource)?;
        let fails_over = partition.context.set.fails_over;
        let connect_timeout = partition.context.connect_timeout;
        let deadline = Deadline::new(
            started,
            self.options.wait,
            settings.request_timeout,
            connect_timeout,
        );
        Ok(AcquireCall {
            context: partition.context.clone(),
            partition: partition.number,
            cleanup: partition.cleanup.clone(),
            queues: partition.queues.clone(),
            clients: partition.clients.clone(),
            leases: self.redlock.leases.clone(),
            resource: resource.clone(),
            queue_id: QueueId::new(&key, &settings),
            key,
            settings,
            retry: Retry::new(
                deadline,
                self.options.backoff,
                outage_limit(settings.lease_ttl, fails_over),
                self.options.head_start,
            ),
            caller: Span::current(),
            in_scope: None,
        })
    }
}

#[inline(never)]
fn keep_note_on_all(leases: &[Lease], note: Arc<str>) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        join_all(leases.iter().map(|lease| lease.keep_note(note.clone()))).await;
    })
}
