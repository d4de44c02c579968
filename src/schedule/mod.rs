//! Names the occurrences of scheduled work. `period.rs` has periods of fixed length, and `calendar.rs` days, weeks, months and years.
//! `occurrence.rs` wraps either, or a name. `notes.rs` is what hosts tell each other of their zones and clocks, and `mark_name.rs` how
//! operators see a mark. `src/lock/lease/once/` marks the work as done.

#[cfg(feature = "calendar")]
pub(crate) mod calendar;
pub(crate) mod mark_name;
pub(crate) mod notes;
pub(crate) mod occurrence;
pub(crate) mod period;
