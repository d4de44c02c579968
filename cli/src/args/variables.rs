//! Names of environment variables that are used outside `args/`.

// The CLI sets these variables for a child process that runs under a lock.
pub(crate) const RESOURCE: &str = "QUORLOCK_RESOURCE";
pub(crate) const FENCING_TOKEN: &str = "QUORLOCK_FENCING_TOKEN";
pub(crate) const READ_TOKEN: &str = "QUORLOCK_READ_TOKEN";
pub(crate) const PERMIT: &str = "QUORLOCK_PERMIT";
pub(crate) const PERIOD: &str = "QUORLOCK_PERIOD";
/// Passes the lock handle that `quorlock acquire` prints to a later `quorlock extend` or `quorlock release`.
pub(crate) const HANDLE: &str = "QUORLOCK_HANDLE";

// These variables set options. The CLI may remove or replace them in a child process's environment (`--hide-nodes`,
// `--testbed`).
pub(crate) const NODES: &str = "QUORLOCK_NODES";
pub(crate) const ACKNOWLEDGED_BY: &str = "QUORLOCK_ACKNOWLEDGED_BY";
pub(crate) const PASSWORD_FILE: &str = "QUORLOCK_PASSWORD_FILE";
pub(crate) const SENTINEL_PASSWORD_FILE: &str = "QUORLOCK_SENTINEL_PASSWORD_FILE";
pub(crate) const ADDRESS_MAP: &str = "QUORLOCK_ADDRESS_MAP";
pub(crate) const CREDENTIALS_COMMAND: &str = "QUORLOCK_CREDENTIALS_COMMAND";
pub(crate) const TLS_CA: &str = "QUORLOCK_TLS_CA";
pub(crate) const TLS_CERT: &str = "QUORLOCK_TLS_CERT";
pub(crate) const TLS_KEY: &str = "QUORLOCK_TLS_KEY";
pub(crate) const TLS_SERVER_NAME: &str = "QUORLOCK_TLS_SERVER_NAME";

/// The path of the configuration file.
pub(crate) const CONFIG: &str = "QUORLOCK_CONFIG";
/// Log filters, such as `quorlock=debug`. They override the filters that `-v` selects.
pub(crate) const LOG: &str = "QUORLOCK_LOG";
/// The Redis or Valkey executable that a testbed starts.
pub(crate) const REDIS_SERVER: &str = "QUORLOCK_REDIS_SERVER";
/// The client IDs of the enclosing `quorlock` processes, so that a nested `quorlock` can detect that it would wait for
/// its own ancestor's lock. The variable is internal, so its name does not start with `QUORLOCK_`.
pub(crate) const HOLDERS: &str = "_QUORLOCK_HOLDERS";
