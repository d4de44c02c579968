//! Programs that use each public item of each release. They are never run: if one does not compile, its release is broken.
//!
//! A line may leave a program only if a later release clashes with it. docs/upgrading.md then says what to write instead.
#![allow(deprecated, irrefutable_let_patterns, unused, clippy::all)]

#[rustfmt::skip]
#[path = "0.1/program.rs"]
mod program_of_0_1;
#[rustfmt::skip]
#[path = "0.2/program.rs"]
mod program_of_0_2;
#[rustfmt::skip]
#[path = "0.2.1/program.rs"]
mod program_of_0_2_1;
