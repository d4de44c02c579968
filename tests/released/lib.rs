//! A program that pins the types in each release's public API. It is never run: if it does not compile, a release is broken.
//! `scripts/release-check semver` checks the rest of the API.
//!
//! `scripts/record-release` adds its lines. A line may leave only if a later release clashes with it. docs/reference/upgrading.md then says what
//! to write instead.
#![allow(deprecated, irrefutable_let_patterns, unused, clippy::all)]

mod depth;
#[rustfmt::skip]
mod program;
