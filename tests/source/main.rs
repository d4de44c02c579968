//! Tests that read the source, and run none of it.

mod documents;
mod filters;
mod log_targets;
mod messages;
mod model_edits;
mod mutants;
mod pictures;
mod private_keys;
mod purity;

use std::path::Path;

/// Returns the root of the repository.
fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}
