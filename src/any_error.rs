//! [`Error`], the catch-all error type for callers that use several operations and handle their failures in one place.

use std::fmt;

use crate::change::ChangeError;
use crate::client::init::InitError;
use crate::client::ready::NotReady;
use crate::client::shutdown::NotDrained;
use crate::client::window::WindowError;
use crate::error::{
    AcquireError, AttachError, ConnectError, ExtendError, Lost, PeriodError, RunError, WaitError,
};
use crate::fencing::gate::StaleToken;
use crate::lock::lease::NotAHandle;
use crate::options::ConfigError;
use crate::protocol::token::NotAToken;
#[cfg(feature = "_tls")]
use crate::redis::TlsError;
use crate::schedule::occurrence::OccurrenceError;
#[cfg(feature = "testbed")]
use crate::testing::testbed::TestbedError;

/// A result whose error is, by default, any [`Error`] of this library.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Any error of this library. Each converts into it with `?`.
///
/// Nested errors are flattened: whichever operation failed, an invalid setting is [`Config`](Error::Config), a lost
/// lease is [`Lost`](Error::Lost), and a lock that was not acquired is [`Acquire`](Error::Acquire). `Debug` writes the
/// message, so `main` can return this error.
///
/// ```no_run
/// async fn charge(url: &str) -> quorlock::Result<()> {
///     let redlock = quorlock::Redlock::connect([url]).await?;
///     redlock.ready().await?;
///     let lease = redlock.lock("invoice:42").await?;
///     lease.extend().await?;
///     Ok(())
/// }
/// ```
///
/// `?` converts only once. So if an error type of yours contains this one, write `.map_err(quorlock::Error::from)?`, or
/// implement `From` for the call's own error, as the example of [`try_run`](crate::LockRequest::try_run) does.
///
/// An `anyhow::Error` keeps the type that the call has returned:
///
/// ```
/// fn is_held(error: &anyhow::Error) -> bool {
///     error.downcast_ref().is_some_and(quorlock::RunError::is_held)
///         || error.downcast_ref().is_some_and(quorlock::AcquireError::is_held)
/// }
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// # let mock = quorlock::mock::Mock::new();
/// # let (_rival, request) = (mock.hold("job"), mock.connect().await.unwrap().lock("job"));
/// # assert!(is_held(&request.clone().try_run(async |_| anyhow::Ok(())).await.unwrap_err()));
/// # assert!(is_held(&request.await.unwrap_err().into())) }
/// ```
///
/// # What to do
/// [`AcquireError`], [`RunError`] and [`ConnectError`] say what each of these variants means.
///
/// | what to do | after |
/// |---|---|
/// | Skip the work, or wait longer. | `Held` |
/// | Retry after a pause. | `Overloaded`, `Undecided`, `TooManyReaders`, and a `PeriodUnknown` or `Lost` that `is_retryable()` |
/// | Retry after a pause, or await `ready()`. | `NoQuorum` |
/// | Retry, and use a longer TTL. | `TooLate` |
/// | Correct the setting, node or name that the message names. | `Config`, `Misconfigured`, `OtherKind`, and any other `PeriodUnknown` |
/// | Give all clients [one list of nodes](crate::docs::production#one-list-for-all-clients). | `OtherNodes` |
/// | Stop, or connect again. | `ShutDown`, `RuntimeEnded` |
/// | Stop writing, and drop the lease. [The work may be done](crate::docs::library#errors). | `ScopeLost`, and any other `Lost` |
/// | Log the error. The work is done, but may run again. | `NotMarked` |
/// | Check the work's result yourself. | `NoAttemptLeft` |
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting, a URL or a name is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Connecting to the nodes failed.
    #[error(transparent)]
    Connect(ConnectError),
    /// The nodes do not grant locks yet.
    #[error(transparent)]
    NotReady(#[from] NotReady),
    /// A lock was not acquired.
    #[error(transparent)]
    Acquire(AcquireError),
    /// A lease was lost.
    #[error(transparent)]
    Lost(#[from] Lost),
    /// A lease was not extended.
    #[error(transparent)]
    Extend(ExtendError),
    /// A [detached lease](crate::DetachedLease) could not be resumed.
    #[error(transparent)]
    Attach(AttachError),
    /// The nodes could not report or record whether scheduled work is done.
    #[error(transparent)]
    Period(#[from] PeriodError),
    /// Run-once work was not started, or its completion was not recorded.
    #[error(transparent)]
    Run(RunError),
    /// The key, period or time zone of scheduled work is invalid.
    #[error(transparent)]
    Occurrence(#[from] OccurrenceError),
    /// A write was refused, because a newer holder has written.
    #[error(transparent)]
    StaleToken(#[from] StaleToken),
    /// A string or number is not a valid fencing token.
    #[error(transparent)]
    NotAToken(#[from] NotAToken),
    /// A string is not a valid handle of a detached lease.
    #[error(transparent)]
    NotAHandle(#[from] NotAHandle),
    /// The nodes could not be declared new, so their [restart guard](crate::docs::design::glossary) still applies.
    #[error(transparent)]
    Init(#[from] InitError),
    /// The [guard window](crate::docs::design::glossary) was not stored on the nodes.
    #[error(transparent)]
    Window(#[from] WindowError),
    /// The set of nodes was not changed.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// A client has shut down before all of its locks were released.
    #[error(transparent)]
    NotDrained(#[from] NotDrained),
    /// Certificates or keys could not be used.
    #[cfg(feature = "_tls")]
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A testbed's server failed.
    #[cfg(feature = "testbed")]
    #[error(transparent)]
    Testbed(#[from] TestbedError),
    /// The holder of a lock is not known to be gone.
    #[error(transparent)]
    Wait(WaitError),
}

impl Error {
    /// Returns whether another holder has the lock: ordinary contention, as opposed to an outage.
    pub fn is_held(&self) -> bool {
        matches!(
            self,
            Error::Acquire(AcquireError::Held { .. }) | Error::Wait(WaitError::Held { .. })
        )
    }

    /// Returns whether the call may succeed later, as when the lock was held or too few nodes voted. If the call runs
    /// work, `true` also means that the work has not begun. So a lost lease is retryable only if `run` or a similar
    /// call has lost it before the work.
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::Acquire(error) => error.is_retryable(),
            Error::Lost(lost) => lost.is_retryable(),
            Error::NotReady(NotReady::Guard { .. } | NotReady::NoQuorum { .. })
            | Error::Connect(ConnectError::NoQuorum { .. } | ConnectError::OtherNodes(_))
            | Error::Extend(ExtendError::NoQuorum { .. })
            | Error::Attach(AttachError::NoQuorum { .. })
            | Error::Wait(
                WaitError::Held { .. } | WaitError::NoQuorum { .. } | WaitError::Overloaded { .. },
            )
            | Error::Period(PeriodError::NoQuorum { .. }) => true,
            Error::Run(error) => error.is_retryable(),
            _ => false,
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<ConnectError> for Error {
    fn from(error: ConnectError) -> Error {
        match error {
            ConnectError::Config(error) => Error::Config(error),
            error => Error::Connect(error),
        }
    }
}

impl From<AcquireError> for Error {
    fn from(error: AcquireError) -> Error {
        match error {
            AcquireError::Config(error) => Error::Config(error),
            error => Error::Acquire(error),
        }
    }
}

impl From<ExtendError> for Error {
    fn from(error: ExtendError) -> Error {
        match error {
            ExtendError::Config(error) => Error::Config(error),
            ExtendError::Lost(lost) => Error::Lost(lost),
            error => Error::Extend(error),
        }
    }
}

impl From<AttachError> for Error {
    fn from(error: AttachError) -> Error {
        match error {
            AttachError::Config(error) => Error::Config(error),
            AttachError::Lost(lost) => Error::Lost(lost),
            error => Error::Attach(error),
        }
    }
}

impl From<WaitError> for Error {
    fn from(error: WaitError) -> Error {
        match error {
            WaitError::Config(error) => Error::Config(error),
            error => Error::Wait(error),
        }
    }
}

impl From<RunError> for Error {
    fn from(error: RunError) -> Error {
        match error {
            RunError::Acquire(error) => error.into(),
            RunError::Lost(lost) => Error::Lost(lost),
            error => Error::Run(error),
        }
    }
}
