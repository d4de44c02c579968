//! Reads locks without taking them (H4), and breaks another client's lock (H5).
//!
//! Entry points: [`Inspector`] for one lock, [`Locks`] for all (`listing.rs` lists one partition), [`Observer`] for a leader.
//! `inspection.rs` is what was read. `marks.rs` lists and deletes marks. Nothing here votes, or relies on what it has read.

pub(crate) mod breaking;
mod done;
mod inspection;
mod inspector;
mod listing;
mod locks;
mod marks;
mod observer;

pub use inspection::{Inspection, Leak, LockStatus, NodeInspection, Sharer};
pub(crate) use inspector::Inspector;
pub use locks::Locks;
pub use marks::NodeMarks;
pub(crate) use observer::Observer;
pub use observer::{ElectionState, Leader};
