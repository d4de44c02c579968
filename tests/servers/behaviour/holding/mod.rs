//! A lease while it is held, and its end.

pub(crate) mod detaching;
pub(crate) mod drops;
pub(crate) mod expiry;
pub(crate) mod extending;
pub(crate) mod keeping;
pub(crate) mod leading;
pub(crate) mod periods;
pub(crate) mod releasing;
pub(crate) mod running;
