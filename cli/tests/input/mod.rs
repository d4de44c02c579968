//! Options, variables and the configuration file, right and wrong.

mod announced;
mod causes;
pub(crate) mod config;
mod credentials;
mod flock;
pub(crate) mod nodes;
pub(crate) mod options;
mod passwords;
pub(crate) mod settings;
#[cfg(feature = "_tls")]
mod system_store;
pub(crate) mod typed;
mod zones;
