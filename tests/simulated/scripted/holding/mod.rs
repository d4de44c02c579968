//! Tests of a lease while it is held.

mod attaching;
mod bare_majority;
pub(crate) mod breaking;
mod failed_reads;
pub(crate) mod jumps;
pub(crate) mod leading;
mod lengthening;
pub(crate) mod losing;
mod marks;
pub(crate) mod renewing;
pub(crate) mod repairs;
