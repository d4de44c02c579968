//! Decides which acquires may go without the script, and reads their parameters.

use std::time::Duration;

use crate::node::{Action, Fencing, QueueChange};
use crate::redis::scripts::lock::{Item, Target};
use crate::redis::scripts::table::TableAccess;

/// Returns whether the request is an acquire that plain commands can serve. `now` is a lower bound of the node's time.
pub(crate) fn is_suitable(item: &Item<'_>, target: &Target, now: i64) -> bool {
    let request = item.request;
    let Action::Acquire { fencing, .. } = request.action else {
        return false;
    };
    // A late first copy of a resent acquire could restore a deleted key between the commands, and so pass the check of the owner (F1).
    if request.share.is_some()
        || request.is_resent
        || matches!(
            request.queue,
            Some(QueueChange::Wait {
                may_bypass: false,
                ..
            })
        )
        || target.table != TableAccess::Count
        || now < item.earliest(target)
    {
        return false;
    }
    let Some(Fencing { seed, .. }) = fencing else {
        return true;
    };
    // `BITFIELD` applies only the proposed time, so no other lower bound of the counter may be above that time (F5, N7).
    let first_second = target.record.min_fencing_counter();
    request.counts_in_table && seed.get() > request.floor && now.min(seed.into()) >= first_second
}

/// Returns the TTL and the fencing parameters of a suitable acquire.
pub(super) fn parameters(item: &Item<'_>) -> (Duration, Option<Fencing>) {
    match item.request.action {
        Action::Acquire { ttl, fencing, .. } => (ttl, fencing),
        _ => (Duration::ZERO, None),
    }
}

pub(super) fn has_counter(item: &Item<'_>) -> bool {
    parameters(item).1.is_some()
}
