//! What work is done once for: a fixed length of time (`period.rs`), a day, week, month or year (`calendar.rs`), or either of them or
//! a name (`occurrence.rs`). `src/lease/once/` marks such work as done.

#[cfg(feature = "calendar")]
pub(crate) mod calendar;
pub(crate) mod occurrence;
pub(crate) mod period;
