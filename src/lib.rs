// The first definition of a link counts. The README's own definitions lead to files instead of pages.
#![doc = concat!(
    "[benchmarks]: docs/index.html#in-the-repository\n",
    "[deployments]: docs/deployments/index.html\n",
    "[design]: docs/index.html#in-the-repository\n",
    "[development]: docs/development/index.html\n",
    "[failures]: docs/failures/index.html\n",
    "[formats]: docs/formats/index.html\n",
    "[guarantees]: docs/guarantees/index.html\n",
    "[kubernetes]: docs/operating/kubernetes/index.html\n",
    "[library]: docs/library/index.html\n",
    "[logging]: docs/logging/index.html\n",
    "[metrics]: docs/metrics/index.html\n",
    "[moving]: docs/moving/index.html\n",
    "[operating]: docs/operating/index.html\n",
    "[options]: docs/tool/options/index.html\n",
    "[recipes]: docs/recipes/index.html\n",
    "[restarts]: docs/operating/restarts/index.html\n",
    "[stores]: docs/stores/index.html\n",
    "[testing]: docs/index.html#in-the-repository\n",
    "[tool]: docs/tool/index.html\n",
    "[upgrading]: docs/upgrading/index.html\n",
)]
#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod any_error;
pub mod change;
mod client;
#[cfg(doc)]
pub mod docs;
mod doctor;
mod error;
mod fencing;
mod lock;
pub mod node;
mod options;
mod protocol;
mod redis;
mod schedule;
mod sys;
mod testing;

#[cfg(feature = "blocking")]
pub use client::blocking;
#[cfg(feature = "mock")]
pub use testing::mock;
#[cfg(feature = "simulation")]
pub use testing::simulation;
#[cfg(feature = "testbed")]
pub use testing::testbed;

pub use any_error::{Error, Result};
pub use client::manager::builder::RedlockBuilder;
/// For the tool.
#[doc(hidden)]
pub use client::manager::builder::{typed, url_list::split_urls};
pub use client::manager::election::Election;
pub use client::manager::init::InitError;
pub use client::manager::ready::NotReady;
pub use client::manager::scope::Scope;
pub use client::manager::shutdown::NotDrained;
pub use client::manager::window::WindowError;
pub use client::manager::{LockRequest, NodeStatus, One, Redlock, Several};
/// For the tool.
#[doc(hidden)]
pub use doctor::{
    Deployment,
    check_up::{CheckUp, CheckedNode},
};
pub use error::{
    AcquireError, AttachError, ConnectError, ExtendError, LossReason, Lost, PeriodError, ReleaseOutcome,
    RunError,
};
pub use fencing::gate::{FenceGate, StaleToken};
/// The client library, for [`NodeConfig::from_fred`].
pub use fred;
pub use lock::inspect::{
    ElectionState, Inspection, Leader, Leak, LockStatus, Locks, NodeInspection, NodeMarks, Sharer, Waiter,
};
pub use lock::lease::leadership::Leadership;
pub use lock::lease::multi::{MultiLease, MultiLeaseHandle};
pub use lock::lease::{DetachedLease, Lease, LeaseHandle, NotAHandle};
pub use node::inspection::WaiterKind;
/// For the tool.
#[doc(hidden)]
pub use node::votes::causes;
pub use node::votes::{NodeVote, Votes};
pub use node::{ClientId, ClientInfo, Counter, GroupEntry, Holder, KeyState, KeyValue, MarkState};
pub use options::{
    Backoff, ConfigError, Drift, MAX_CONNECT_TIMEOUT, MAX_NAME_BYTES, MAX_NODES, MAX_PERMITS,
    MAX_PREFIX_BYTES, MAX_READERS, MAX_RESOURCE_BYTES, MAX_RESOURCES, MAX_RETENTION, MAX_TTL, MIN_TTL,
};
pub use protocol::group::Share;
pub use protocol::token::{FencingToken, NotAToken, ReadToken};
/// For the tool.
#[doc(hidden)]
pub use protocol::ttl::{ROUND_TRIPS_IN_A_TTL, ttl_for_round_trip};
/// For the tool.
#[doc(hidden)]
pub use redis::connection::probe::finding::{Finding, Severity};
pub use redis::{AddressMap, Credentials, CredentialsProvider, NodeConfig, NodeList, Registrations};
#[cfg(any(feature = "tls", feature = "tls-aws-lc"))]
pub use redis::{TlsError, TlsOptions};
#[cfg(feature = "calendar")]
pub use schedule::calendar::{Calendar, CalendarUnit};
pub use schedule::occurrence::{Doubt, Occurrence, OccurrenceError, Standing};
pub use schedule::period::{DoneMark, Period};
pub use sys::metrics::count_stale_write;

/// The name of [`ConfigError`] in 0.1.
#[deprecated(since = "0.2.1", note = "use ConfigError")]
pub type OptionError = ConfigError;
