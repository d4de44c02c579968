//! The two clients of a lease: the one that has acquired the lock, and the one that may rescue the lease.

use std::sync::{Arc, MutexGuard, OnceLock};

use crate::request::cleanup::{Cleanup, can_enter_runtime};
use crate::request::context::Context;
use crate::request::context::history::History;
use crate::request::context::one_call::BatchMutex;
use crate::request::round::Round;
use crate::sys::clock::{Clock, Moment};
use crate::sys::deferred::DeferredTasks;
use crate::sys::reports;
use crate::sys::runtime::Runtime;

/// The client that rescues leases. Its connections close when it is dropped.
pub(crate) trait SecondClient: Send + Sync {
    /// Returns the partition that serves a resource. It may still be connecting.
    fn partition(&self, resource: &str) -> (&Context, &Cleanup);
}

/// Starts a second client. Returns `None` if no thread can be started.
pub(crate) type Connect = Box<dyn Fn() -> Option<Arc<dyn SecondClient>> + Send + Sync>;

/// The client that has acquired the lock. It offers no nodes, because a request through a stalled client
/// would never be answered.
pub(crate) struct FirstClient(pub(super) Context);

impl FirstClient {
    /// Returns the program's runtime, which may be stalled. Timers work regardless (`sys/timer.rs`).
    pub(crate) fn runtime(&self) -> &Runtime {
        &self.0.runtime
    }

    /// Returns the clock of all the lease's times, also after a rescue.
    pub(crate) fn clock(&self) -> &Clock {
        &self.0.clock
    }

    pub(crate) fn deferred(&self) -> &DeferredTasks {
        &self.0.deferred
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.0.history()
    }

    pub(crate) fn batch_mutex(&self) -> &BatchMutex {
        &self.0.batch_mutex
    }

    pub(crate) fn is_shut_down(&self) -> bool {
        self.0.closed.is_cancelled()
    }
}

/// The first client of one lease, and the second client once that client has rescued the lease.
pub(crate) struct LeaseClients {
    pub(crate) first: FirstClient,
    /// The second client, and when it has got the lease. Set while the lease's state is locked.
    pub(super) second: OnceLock<(Context, Moment)>,
}

impl LeaseClients {
    pub(crate) fn new(first: Context) -> LeaseClients {
        LeaseClients {
            first: FirstClient(first),
            second: OnceLock::new(),
        }
    }

    /// Returns the client that sends the lease's requests, and runs the tasks that send them.
    pub(crate) fn current(&self) -> &Context {
        self.second.get().map_or(&self.first.0, |(second, _)| second)
    }

    pub(crate) fn rescued_at(&self) -> Option<Moment> {
        self.second.get().map(|(_, since)| *since)
    }

    pub(crate) fn has_second(&self) -> bool {
        self.second.get().is_some()
    }

    /// Tells the first client of a change of the node set that it has missed during its stall.
    pub(crate) fn share_view_with_first(&self) {
        if let Some((second, _)) = self.second.get()
            && !self.first.runtime().has_ended()
            && can_enter_runtime()
        {
            let _entered = self.first.runtime().enter();
            // The caller may be a destructor on a thread that exits.
            reports::without_waiting(|| self.first.0.set.inherit(second.nodes().view()));
        }
    }

    /// Returns whether no rescue has followed the start of `round`. Call it while the lease's state is locked.
    pub(crate) fn is_current(&self, round: &Round) -> bool {
        Arc::ptr_eq(&round.context().set, &self.current().set)
    }
}
