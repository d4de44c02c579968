//! What the library tells of its work.

pub(crate) mod logging;
pub(crate) mod metrics;
pub(crate) mod traces;
