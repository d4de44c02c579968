//! Support for users' tests and for this crate's own. Each module has a feature of its name, and is public at the crate's root.

#[cfg(feature = "mock")]
pub mod mock;
#[cfg(feature = "simulation")]
pub mod simulation;
#[cfg(feature = "testbed")]
pub mod testbed;
