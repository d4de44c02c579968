//! Tells whether a value was copied into this process by `fork` (L12).
//!
//! Every check for a fork uses one of three predicates. Where a row holds for a client, so do the rows above it.
//!
//! | predicate | meaning | effect |
//! |---|---|---|
//! | `is_inherited` | An ancestor of this process has created the value. | A drop, or the end of the work of `run` or `lead`, sends nothing. |
//! | `Context::belongs_to_parent` | The client is inherited, and has lost its threads or uses fred. | A new call fails at once, before it takes a mutex. |
//! | `Runtime::has_lost_threads` | The runtime is inherited, and its threads have stayed in the parent. No task of the client runs here. | Nothing but an explicit release is sent. A shutdown returns at once, a dropped client is leaked, and timers use the timer thread. |

use std::sync::OnceLock;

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

/// A value that each process creates for itself. A forked child never uses its parent's value, whose thread it
/// lacks, and whose mutex may be locked for good.
pub(crate) struct PerProcess<T>(OnceLock<Box<Instance<T>>>);

struct Instance<T> {
    origin: Origin,
    value: T,
    /// A link, because replacing the parent's value would take a mutex.
    in_child: PerProcess<T>,
}

impl<T: Default> PerProcess<T> {
    pub(crate) const fn new() -> Self {
        PerProcess(OnceLock::new())
    }

    pub(crate) fn get(&self) -> &T {
        let instance = self.0.get_or_init(|| {
            Box::new(Instance {
                origin: Origin::default(),
                value: T::default(),
                in_child: PerProcess::new(),
            })
        });
        if instance.origin.is_inherited() {
            instance.in_child.get()
        } else {
            &instance.value
        }
    }
}
