//! Each test provokes a message that advises something, follows the advice, and sees the problem gone.

mod commands;
mod discovery;
mod guard;
mod input;
mod servers;

#[track_caller]
fn advises<T>(outcome: Result<T, impl std::fmt::Display>, advice: &str) {
    let said = outcome.err().expect(advice).to_string();
    assert!(said.contains(advice), "{advice}: {said}");
}
