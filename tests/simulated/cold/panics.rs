//! Makes every panic fail its test. tokio and the library catch the panics of background tasks, so those would otherwise go unnoticed.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::thread;

thread_local! {
    /// The panic messages of the run on this thread. `None` outside of runs.
    static RECORDED: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    /// The number of panics on this thread outside of runs.
    static UNRECORDED: Cell<u64> = const { Cell::new(0) };
}

fn install_hook() {
    static HOOKED: Once = Once::new();
    HOOKED.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            RECORDED.with_borrow_mut(|panics| match panics {
                Some(panics) => panics.push(panic.to_string()),
                None => {
                    UNRECORDED.set(UNRECORDED.get() + 1);
                    before(panic);
                }
            });
        }));
    });
}

/// Returns the result of `run`, or `None` if it panics, and the messages of all panics on this thread.
pub(super) fn with_panics<T>(run: impl FnOnce() -> T) -> (Option<T>, Vec<String>) {
    install_hook();
    RECORDED.set(Some(Vec::new()));
    let result = panic::catch_unwind(AssertUnwindSafe(run));
    (result.ok(), RECORDED.take().unwrap_or_default())
}

/// Covers the tests that drive a world themselves. Panics when it is dropped, if a task has panicked outside of [`with_panics`].
pub(super) struct PanicGuard {
    earlier_panics: u64,
}

impl PanicGuard {
    pub(super) fn new() -> PanicGuard {
        install_hook();
        PanicGuard {
            earlier_panics: UNRECORDED.get(),
        }
    }
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if !thread::panicking() {
            assert_eq!(
                UNRECORDED.get(),
                self.earlier_panics,
                "a background task has panicked"
            );
        }
    }
}

mod tests {
    use crate::cold::world::World;
    use crate::cold::{SharedLedger, Simulation};

    /// The process itself ends normally.
    fn panic_in_background(seed: u64, ledger: SharedLedger) {
        let mut world = World::with_three_nodes(seed, ledger);
        world.start(&[0, 1, 2], async |_, _| {
            let task = tokio::spawn(async { panic!("on purpose") });
            assert!(task.await.is_err());
        });
        world.pass(10);
    }

    #[test]
    fn panic_in_a_background_task_fails_a_random_run() {
        let simulation = Simulation {
            scenario: panic_in_background,
            seeds: (1, 1),
            events: &[],
            rare_events: &[],
        };
        let failure = simulation.check(0).err().expect("the run has passed");
        assert!(failure.contains("on purpose"), "{failure}");
    }

    #[test]
    #[should_panic(expected = "a background task has panicked")]
    fn panic_in_a_background_task_fails_a_test_with_its_own_world() {
        panic_in_background(0, SharedLedger::default());
    }
}
