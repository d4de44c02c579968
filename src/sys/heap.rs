//! Boxes a large future without copying it.

use std::pin::Pin;

/// As `Box::pin(make())`, which builds the future on the stack and then copies all of it, although a new
/// future is mostly uninitialised. Allocating first lets the compiler write only the captured values.
#[inline]
pub(crate) fn pin_in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
