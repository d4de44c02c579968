//! Tests of acquiring a lock, from the request to the lease.

pub(crate) mod attempts;
pub(crate) mod cancelling;
pub(crate) mod certifying;
pub(crate) mod incarnations;
pub(crate) mod scopes;
pub(crate) mod several;
pub(crate) mod siblings;
pub(crate) mod splits;
pub(crate) mod ttls;
