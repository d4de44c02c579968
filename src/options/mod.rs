//! The settings of locks and clients, and their validation.
//!
//! * `lock_options.rs`: [`LockOptions`], which builders and requests fill in.
//! * `lock_settings.rs`: [`LockSettings`], the validated form that an acquire uses.
//! * `ttls.rs`: decides the lease TTL and the key TTL.
//! * `names.rs`: checks resource names, prefixes and addresses, and builds Redis keys.
//! * `suffixes.rs`: the key suffixes that are reserved for auxiliary keys.
//! * `limits.rs`: the bounds of each setting.
//! * `guard_window.rs`: the default guard window, and when a client needs a longer one as its own setting.
//! * `error.rs`: [`ConfigError`], for a value outside those bounds.

mod error;
pub(crate) mod guard_window;
mod limits;
mod lock_options;
mod lock_settings;
mod names;
mod suffixes;
mod ttls;

pub use crate::protocol::backoff::Backoff;
pub use crate::protocol::group::{MAX_PERMITS, MAX_READERS};
pub use crate::protocol::validity::Drift;
pub use error::ConfigError;
pub(crate) use guard_window::*;
pub use limits::*;
pub(crate) use lock_options::*;
pub(crate) use lock_settings::LockSettings;
pub(crate) use names::*;
pub(crate) use suffixes::*;
pub(crate) use ttls::Purpose;
