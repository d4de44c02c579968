//! The keys of one lease: the claim of the client that renews them, and after a rescue also the first client's claim (L13).

use std::mem;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use super::clients::SecondClient;
use crate::lock::hold::{Hold, LocalWaiters};
use crate::options::LockSettings;
use crate::sys::clock::LeaseCount;

/// Dropping this value releases the lock in the background. The fields are dropped in order.
pub(crate) struct Keys {
    pub(crate) hold: Hold,
    pub(crate) former: Option<Box<Former>>,
}

/// What remains of the first client's part in a lease that was rescued.
pub(crate) struct Former {
    /// Sends nothing until the lease has ended, and then repeats the deletion. Only that client can order a
    /// deletion behind its own late requests (A6), and before its next acquire (T1).
    hold: Hold,
    _count: LeaseCount,
    _second: Arc<dyn SecondClient>,
}

impl Keys {
    pub(crate) fn new(hold: Hold) -> Keys {
        Keys { hold, former: None }
    }

    /// Makes all further requests for these keys go through `second`.
    pub(super) fn move_to(
        &mut self,
        second: &Arc<dyn SecondClient>,
        resource: &str,
        settings: &LockSettings,
    ) {
        let (context, cleanup) = second.partition(resource);
        let hold = Hold {
            claim: self.hold.for_second_client(context, cleanup, settings),
            waiters: None,
        };
        self.former = Some(Box::new(Former {
            hold: mem::replace(&mut self.hold, hold),
            _count: context.clock.count_lease(),
            _second: second.clone(),
        }));
        if !settings.min_hold.is_zero() {
            self.hold.keep_for(settings.min_hold);
        }
    }

    /// Returns the tasks of the first client that wait for this lock.
    pub(crate) fn waiters(&self) -> Option<Arc<dyn LocalWaiters>> {
        let first = self.former.as_ref().map_or(&self.hold, |former| &former.hold);
        first.waiters.clone()
    }

    pub(crate) fn keep_for(&mut self, min_hold: Duration) {
        self.hold.keep_for(min_hold);
        if let Some(former) = &mut self.former {
            former.hold.keep_for(min_hold);
        }
    }

    /// Leaves the keys on the nodes.
    pub(crate) fn detach(self) {
        let Keys { mut hold, former } = self;
        hold.detach();
        if let Some(mut former) = former {
            former.hold.detach();
        }
    }
}

impl Drop for Former {
    fn drop(&mut self) {
        // The first client has not seen the renewals, so its cleanup would take the keys for expired.
        self.hold.requester().assume_renewed();
        // A drain waits for this deletion, and not for the second client's.
        self.hold.move_to_latest_view();
    }
}

impl Deref for Keys {
    type Target = Hold;

    fn deref(&self) -> &Hold {
        &self.hold
    }
}

impl DerefMut for Keys {
    fn deref_mut(&mut self) -> &mut Hold {
        &mut self.hold
    }
}
