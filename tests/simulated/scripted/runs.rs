//! The seeds and sizes that a test runs with.
//!
//! There are three efforts: the usual one, a thorough one if `QUORLOCK_THOROUGH` is set, and the full one if its value is `full`.
//! The full one takes minutes unless the build is optimised.

use std::cell::Cell;

thread_local! {
    /// Each test has its own thread, and so its own generator.
    static IS_SEEDED: Cell<bool> = const { Cell::new(false) };
}

/// Seeds the generator from which the library draws its back-off and jitter.
pub(crate) fn reseed(seed: u64) {
    IS_SEEDED.set(true);
    fastrand::seed(seed);
}

/// Sets a seed unless the test has chosen one. Whatever makes a server or a client calls this, so no test can forget it.
pub(crate) fn ensure_seeded() {
    if !IS_SEEDED.get() {
        reseed(1);
    }
}

/// Returns the value for this run's effort.
pub(crate) fn size<T>(usual: T, thorough: T, full: T) -> T {
    match std::env::var_os("QUORLOCK_THOROUGH") {
        None => usual,
        Some(effort) if effort == "full" => full,
        Some(_) => thorough,
    }
}

/// Sets and yields each seed below the effort's limit. A thorough run leaves out the usual seeds.
pub(crate) fn seeds(usual: u32, thorough: u32, full: u32) -> impl ExactSizeIterator<Item = u64> {
    size(0..usual, usual..thorough, 0..full)
        .map(u64::from)
        .inspect(|seed| reseed(*seed))
}

/// Returns a function that says whether to run the next case. A thorough run leaves out the usual cases, and a full one runs all.
///
/// In nested loops, take steps that share no factor with the inner loops' lengths. Otherwise some values never come up.
pub(crate) fn one_in(usual: usize, thorough: usize) -> impl FnMut() -> bool {
    let mut case = 0_usize;
    move || {
        let is_usual = case.is_multiple_of(usual);
        let is_chosen = size(is_usual, !is_usual && case.is_multiple_of(thorough), true);
        case += 1;
        is_chosen
    }
}
