//! The lease of an elected leader. A background task stores the leader's term on the nodes, where observers can read it (V2).

use std::ops::Deref;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};

use tokio::time::sleep;

use super::shared::SharedLease;
use super::{Lease, LeaseHandle, Left};
use crate::error::{ExtendError, Lost, ReleaseOutcome};
use crate::protocol::token::FencingToken;
use crate::request::{Operation, Request};
use crate::sys::log;
use crate::sys::mutex::lock;

const LOG_TARGET: &str = "quorlock::lease::leadership";

/// One term as the leader of an [`Election`](crate::Election). It is renewed in the background.
///
/// It dereferences to [`LeaseHandle`], for [`lost`](LeaseHandle::lost), [`expiring`](LeaseHandle::expiring) and the deadline.
/// Dropping the result of [`campaign`](crate::Election::campaign) resigns in the background.
#[derive(Debug)]
#[must_use = "dropping a leadership resigns"]
pub struct Leadership {
    handle: LeaseHandle,
    term: FencingToken,
    /// The election's share of the lock, which `resign` gives up.
    lease: Weak<Mutex<Lease>>,
    /// `None` in a non-owning copy made by `view`. Dropping such a copy does not resign.
    _owned: Option<Arc<Mutex<Lease>>>,
}

impl Lease {
    /// Begins a leader's term, and returns it. `None` if the lease has no fencing token.
    pub(crate) fn begin_term(&self) -> Option<FencingToken> {
        let term = self.fencing_token()?;
        let lease = self.shared();
        lease.has_term.store(true, SeqCst);
        resume_term(lease);
        Some(term)
    }
}

/// Lets the lease's current client publish the term, if the lease has one (L14).
pub(super) fn resume_term(lease: &Arc<SharedLease>) {
    if let Some(term) = lease.token.filter(|_| lease.has_term.load(SeqCst)) {
        let task = publish_term(lease.clone(), term);
        lease.client().runtime.spawn_pooled(task);
    }
}

impl Leadership {
    /// Takes a lease whose term has [begun](Lease::begin_term).
    pub(crate) fn new(lease: Lease, term: FencingToken) -> Leadership {
        let (handle, lease) = (lease.handle(), Arc::new(Mutex::new(lease)));
        Leadership {
            handle,
            term,
            lease: Arc::downgrade(&lease),
            _owned: Some(lease),
        }
    }

    pub(crate) fn view(&self) -> Leadership {
        Leadership {
            handle: self.handle(),
            term: self.term,
            lease: self.lease.clone(),
            _owned: None,
        }
    }

    /// Returns the term: the lease's [fencing token](LeaseHandle::fencing_token), larger than that of every earlier leader
    /// under [a token's conditions](FencingToken). Send it with each write, because a paused leader does not know that its term is over.
    pub fn term(&self) -> FencingToken {
        self.term
    }

    /// Returns whether this process is still the leader. The answer may be out of date when the caller reads it.
    ///
    /// Once the client's runtime has ended, this is `false`, and an error is logged. That runtime waits for its
    /// blocking threads, so a thread that went on leading would keep a failed program alive. The lease itself
    /// [stays held](LeaseHandle::is_held) until it is dropped, so a checkpoint can finish. A leadership that must
    /// outlive its runtime needs a client with its [`own_thread`](crate::RedlockBuilder::own_thread).
    pub fn is_leader(&self) -> bool {
        let lease = &self.handle.shared;
        if !lease.runtime().has_ended() {
            return self.is_held();
        }
        if self.is_held() && !lease.is_end_of_runtime_logged.swap(true, SeqCst) {
            log::error!(
                target: LOG_TARGET,
                resource = &*lease.resource,
                "this process no longer leads, because the client's runtime has ended; standbys wait until the \
                 leadership is dropped. Call drain before that end, or set own_thread(true) if the leadership \
                 must outlive the runtime"
            );
        }
        false
    }

    /// Returns a handle to the lease, for other tasks.
    ///
    /// To learn whether this process leads, ask the handle. A flag that a drop guard clears is too late while
    /// the runtime is blocked. The handle stays held while the work stops after a drain, and after the end of the
    /// runtime. So an endless loop must ask [`is_leader`](Self::is_leader), or watch the cancellation token.
    pub fn handle(&self) -> LeaseHandle {
        self.handle.clone()
    }

    /// Ends the term, as [`Lease::release`] does. A waiting candidate leads a round trip after this returns, or once
    /// the threads of [`spawn_blocking`](LeaseHandle::spawn_blocking) have ended.
    ///
    /// # Cancel safety
    /// If the future is dropped after its first poll, the release goes on in the background.
    pub async fn resign(self) -> ReleaseOutcome {
        if let Some(outcome) = self.leave().outcome() {
            return outcome;
        }
        self.handle.release().await
    }

    fn leave(&self) -> Left {
        self.lease
            .upgrade()
            .map_or(Left::Earlier, |lease| lock(&lease).leave())
    }
}

impl Deref for Leadership {
    type Target = LeaseHandle;

    fn deref(&self) -> &LeaseHandle {
        &self.handle
    }
}

/// Stores the term on all nodes every third of the lease TTL until the lease ends. Repeating it also reaches
/// nodes that were down.
async fn publish_term(lease: Arc<SharedLease>, term: FencingToken) {
    let mut has_warned = false;
    loop {
        // The TTLs are read each time, because the lease may have been lengthened (E9).
        let proclaim = Operation::Proclaim {
            owner: lease.owner,
            term,
            ttl: lease.description_ttl(),
        };
        let request = Request::new(lease.key.clone(), proclaim);
        let mut round = lease.send(&request, lease.settings().request_timeout);
        // Only stored data that this version cannot read is logged here. Any other fault also affects renewals, which log it.
        let warn = async {
            round.settle(|_| false).await;
            if !has_warned && let Some(fault) = round.votes().unknown_format() {
                has_warned = true;
                log::warn!(target: LOG_TARGET, resource = &*lease.resource, "observers may not see this leader, because its term was not stored: {fault}");
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = lease.ended() => return,
            () = sleep(lease.lease_ttl() / 3) => {}
            () = warn => {}
        }
    }
}

/// Returns how a leader has lost its term. `None` within the term, and after a resignation (V4).
pub(crate) fn lost_term(lease: &LeaseHandle) -> Option<Lost> {
    let ended = lease.check().err()?;
    matches!(lease.shared.ended_error(), ExtendError::Lost(_)).then_some(ended)
}

/// Logs that `lead` drops its work's output, which may be an error that nobody else has seen (V4).
pub(crate) fn warn_of_dropped_output(lost: &Lost) {
    log::warn!(
        target: LOG_TARGET,
        resource = &*lost.resource,
        cause = %lost.reason,
        "the leader's work returned after its term was lost, so its output is dropped, and this process \
         campaigns again"
    );
}
