//! Decides which acquires may be sent as plain commands instead of a call of the lock script (A10).

use crate::node::QueueChange;
use crate::redis::scripts::lock::{Item, Target};
use crate::redis::scripts::table::TableAccess;
use crate::request::Counting;

/// Returns whether the request is an acquire that plain commands can serve. `now` is a lower bound of the node's time.
pub(crate) fn is_suitable(item: &Item<'_>, target: &Target, now: i64) -> bool {
    let Some(acquire) = item.request.acquire() else {
        return false;
    };
    // Plain commands ignore the waiters' queue, so they cannot let an older waiter go first.
    let must_respect_queue = matches!(
        acquire.queue,
        Some(QueueChange::Wait {
            may_bypass: false,
            ..
        })
    );
    if acquire.share.is_some()
        || must_respect_queue
        || target.table != TableAccess::Count
        || now < item.earliest(target)
    {
        return false;
    }
    let Some(Counting {
        proposed_time,
        in_table,
        ..
    }) = acquire.counting
    else {
        return true;
    };
    // `BITFIELD` raises the fencing counter only to the time that the client proposes. That time must therefore cover the counter's other
    // lower bounds: the floor from the last change of the node set (N7), and the minimum that exceeds any counter which the node may have
    // lost (F5).
    let min_counter = target.record.min_fencing_counter();
    in_table && proposed_time.get() > item.request.view.floor && now.min(proposed_time.into()) >= min_counter
}

pub(super) fn has_counter(item: &Item<'_>) -> bool {
    item.request.counting().is_some()
}
