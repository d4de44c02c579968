//! The macros of `tracing`, for threads that may have to go on while a log subscriber is blocked.
//!
//! They accept a target, then fields, then a message. On most threads they only call `tracing`. On a thread that
//! [must not wait](super::reports::may_wait), they copy their arguments, and the background thread logs those.

use tracing::level_filters::LevelFilter;
use tracing::{Level, Value};

/// A field's value, which can be copied for another thread without changing its type in a structured log.
pub(crate) trait Field {
    type Owned: Value + Send + 'static;

    fn owned(&self) -> Self::Owned;
}

macro_rules! copied_fields {
    ($($type:ty),*) => {$(
        impl Field for $type {
            type Owned = $type;

            fn owned(&self) -> $type {
                *self
            }
        }
    )*};
}

copied_fields!(bool, u32, u64, usize);

impl Field for str {
    type Owned = String;

    fn owned(&self) -> String {
        self.to_owned()
    }
}

impl<T: Field + ?Sized> Field for &T {
    type Owned = T::Owned;

    fn owned(&self) -> T::Owned {
        T::owned(self)
    }
}

impl<T: Field> Field for Option<T> {
    type Owned = Option<T::Owned>;

    fn owned(&self) -> Self::Owned {
        self.as_ref().map(T::owned)
    }
}

/// Decides without asking the subscriber. The maximum level knows nothing of a logger of the crate `log`, so
/// it filters only the frequent levels.
pub(crate) fn is_worth_copying(level: Level) -> bool {
    level <= Level::INFO || level <= LevelFilter::current()
}

macro_rules! event {
    ($level:ident, target: $target:expr, $($arguments:tt)+) => {
        if $crate::sys::reports::may_wait() {
            tracing::event!(target: $target, tracing::Level::$level, $($arguments)+);
        } else if $crate::sys::log::is_worth_copying(tracing::Level::$level) {
            $crate::sys::log::copy!($level, $target, [] $($arguments)+);
        }
    };
}

/// Copies one argument after another, and collects the copied fields in the brackets.
macro_rules! copy {
    ($level:ident, $target:expr, [$($fields:tt)*] $name:ident = %$value:expr, $($rest:tt)+) => {{
        let value = $value.to_string();
        $crate::sys::log::copy!($level, $target, [$($fields)* $name = %value,] $($rest)+)
    }};
    ($level:ident, $target:expr, [$($fields:tt)*] $name:ident = $value:expr, $($rest:tt)+) => {{
        use $crate::sys::log::Field as _;
        let value = $value.owned();
        $crate::sys::log::copy!($level, $target, [$($fields)* $name = value,] $($rest)+)
    }};
    ($level:ident, $target:expr, $fields:tt $name:ident, $($rest:tt)+) => {
        $crate::sys::log::copy!($level, $target, $fields $name = $name, $($rest)+)
    };
    ($level:ident, $target:expr, $fields:tt %$name:ident, $($rest:tt)+) => {
        $crate::sys::log::copy!($level, $target, $fields $name = %$name, $($rest)+)
    };
    ($level:ident, $target:expr, $fields:tt ?$name:ident, $($rest:tt)+) => {
        $crate::sys::log::copy!($level, $target, $fields $name = %format_args!("{:?}", $name), $($rest)+)
    };
    ($level:ident, $target:expr, [$($fields:tt)*] $format:literal $($rest:tt)*) => {{
        let message = format_args!($format $($rest)*).to_string();
        $crate::sys::reports::later(move || {
            tracing::event!(target: $target, tracing::Level::$level, $($fields)* "{message}");
        })
    }};
}

macro_rules! trace {
    ($($arguments:tt)+) => { $crate::sys::log::event!(TRACE, $($arguments)+) };
}

macro_rules! debug {
    ($($arguments:tt)+) => { $crate::sys::log::event!(DEBUG, $($arguments)+) };
}

macro_rules! info {
    ($($arguments:tt)+) => { $crate::sys::log::event!(INFO, $($arguments)+) };
}

/// Renamed below, because `warn` is also an attribute, which would make the `use` ambiguous.
macro_rules! warning {
    ($($arguments:tt)+) => { $crate::sys::log::event!(WARN, $($arguments)+) };
}

macro_rules! error {
    ($($arguments:tt)+) => { $crate::sys::log::event!(ERROR, $($arguments)+) };
}

pub(crate) use {copy, debug, error, event, info, trace, warning as warn};
