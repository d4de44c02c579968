//! The state that a manager, its clones and its requests share.

use std::fmt;
use std::sync::Arc;

use tokio_util::sync::DropGuard;

use crate::acquire::SharedFailure;
use crate::acquire::reentry::ScopeLeases;
use crate::clients::Clients;
use crate::context::Context;
use crate::error::AcquireError;
use crate::inspect::Inspector;
use crate::keys::cleanup::Cleanup;
use crate::lease::Lease;
use crate::options::LockOptions;
use crate::sys::running_calls::{End, RunningCalls};
use crate::waiting::Queues;

tokio::task_local! {
    /// The scopes that are installed for the future that is being polled, with their managers. The innermost is last.
    static INSTALLED: Vec<(Arc<Inner>, ScopeLeases)>;
}

pub(super) struct Inner {
    pub(super) prefix: String,
    defaults: LockOptions,
    pub(super) context: Context,
    pub(super) cleanup: Cleanup,
    pub(super) acquires: Arc<Acquires>,
    pub(super) queues: Queues<Arc<SharedFailure>>,
    pub(super) clients: Clients,
    _open: DropGuard,
}

/// The acquires under way.
pub(super) struct Acquires {
    pub(super) of_one: RunningCalls<Result<Lease, AcquireError>>,
    pub(super) of_several: RunningCalls<Result<Vec<Lease>, AcquireError>>,
}

impl Acquires {
    pub(super) fn end(&self, end: End) {
        self.of_one.end(end);
        self.of_several.end(end);
    }
}

impl Inner {
    pub(super) fn new(prefix: String, defaults: LockOptions, context: Context) -> Inner {
        let acquires = Arc::new(Acquires {
            of_one: RunningCalls::new(),
            of_several: RunningCalls::new(),
        });
        context.runtime.watch(context.clock.watch_for_suspension(), {
            let acquires = Arc::downgrade(&acquires);
            move || {
                if let Some(acquires) = acquires.upgrade() {
                    acquires.end(End::RuntimeEnded);
                }
            }
        });
        let queues = Queues::new(&context.set, &context.runtime, context.closed.clone());
        let clients = Clients::new(&context);
        let cleanup = Cleanup::new(context.clone());
        Inner {
            prefix,
            defaults,
            context,
            cleanup,
            acquires,
            _open: queues.until_closed(),
            queues,
            clients,
        }
    }

    /// Returns the defaults of a request that is made now.
    pub(super) fn defaults(&self) -> LockOptions {
        self.under_window(self.defaults.clone())
    }

    pub(super) fn under_window(&self, options: LockOptions) -> LockOptions {
        options.under(self.context.set.connector.window())
    }

    pub(super) fn inspector(&self) -> Inspector {
        Inspector {
            nodes: self.context.nodes(),
            prefix: (*self.prefix).into(),
            clients: self.clients.clone(),
            context: self.context.clone(),
        }
    }

    /// Awaits `work` with a scope of this manager installed.
    pub(super) async fn install_scope<W: Future>(self: Arc<Self>, scope: ScopeLeases, work: W) -> W::Output {
        let mut installed = INSTALLED.try_with(Vec::clone).unwrap_or_default();
        installed.push((self, scope));
        INSTALLED.scope(installed, work).await
    }

    /// Returns the innermost installed scope of this manager.
    pub(super) fn installed_scope(self: &Arc<Self>) -> Option<ScopeLeases> {
        let innermost = INSTALLED.try_with(|installed| {
            let (_, scope) = installed
                .iter()
                .rfind(|(manager, _)| Arc::ptr_eq(manager, self))?;
            Some(scope.clone())
        });
        innermost.ok()?
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Redlock")
            .field("nodes", &self.context.nodes())
            .finish_non_exhaustive()
    }
}
