//! From a request to a lease.

mod calls;
pub(crate) mod errors;
pub(crate) mod exclusion;
pub(crate) mod fencing;
pub(crate) mod names;
pub(crate) mod scopes;
pub(crate) mod several;
pub(crate) mod waiting;
