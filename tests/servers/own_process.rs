//! For tests that read or change the state of the whole process. `cargo test` runs all tests in one.

use std::process::Command;
use std::{env, thread};

const ALONE: &str = "QUORLOCK_TEST_IS_ALONE";

/// Returns `false` if the current test has this process to itself. Otherwise runs the test in a new process, and asserts that it passes.
pub(crate) fn has_passed_alone() -> bool {
    if env::var_os(ALONE).is_some() || env::var_os("NEXTEST").is_some() {
        return false;
    }
    rerun(Command::new(env::current_exe().unwrap()).env(ALONE, "1"));
    true
}

/// Asserts that the current test passes in the test binary that `command` starts.
pub(crate) fn rerun(command: &mut Command) {
    // A test's thread has the name of the test.
    command.args(["--exact", thread::current().name().unwrap()]);
    common::assert_one_passed(&command.output().unwrap());
}
