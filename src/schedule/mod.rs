//! Names the occurrences of scheduled work. `period.rs` has periods of fixed length, and `calendar.rs` days, weeks, months and years.
//! `occurrence.rs` wraps either, or a name. `src/lease/once/` marks the work as done.

#[cfg(feature = "calendar")]
pub(crate) mod calendar;
pub(crate) mod occurrence;
pub(crate) mod period;
