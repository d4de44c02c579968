//! Tells whether a value was copied into this process by `fork` (L12).

/// The process that has created a value.
///
/// Compares a counter that a `pthread_atfork` handler increments. `getpid` would cost each lock several system
/// calls.
#[derive(Default)]
pub(crate) struct Origin(forkguard::Guard);

impl Origin {
    /// Returns whether the value was created in an ancestor of this process. Takes no mutex.
    #[inline]
    pub(crate) fn is_inherited(&self) -> bool {
        // A guard reports each fork once, so a copy is asked.
        self.0.clone().detected_fork()
    }
}
