//! Decides which acquires may go without the script.

use crate::node::QueueChange;
use crate::redis::scripts::lock::{Item, Target};
use crate::redis::scripts::table::TableAccess;
use crate::request::Counting;

/// Returns whether the request is an acquire that plain commands can serve. `now` is a lower bound of the node's time.
pub(crate) fn is_suitable(item: &Item<'_>, target: &Target, now: i64) -> bool {
    let Some(acquire) = item.request.acquire() else {
        return false;
    };
    let must_yield = matches!(
        acquire.queue,
        Some(QueueChange::Wait {
            may_bypass: false,
            ..
        })
    );
    if acquire.share.is_some()
        || must_yield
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
    // `BITFIELD` applies only the proposed time, so no other lower bound of the counter may be above that time (F5, N7).
    let first_second = target.record.min_fencing_counter();
    in_table && proposed_time.get() > item.request.view.floor && now.min(proposed_time.into()) >= first_second
}

pub(super) fn has_counter(item: &Item<'_>) -> bool {
    item.request.counting().is_some()
}
