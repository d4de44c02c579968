//! An exhaustive search of a model's states.

use std::collections::HashSet;
use std::hash::Hash;

/// Visits all states. `steps` adds a state's successors, or fails. Returns the number of states, or the first violation.
pub(crate) fn search<S: Clone + Eq + Hash>(
    first: S,
    mut steps: impl FnMut(&S, &mut Vec<S>) -> Result<(), &'static str>,
) -> Result<usize, &'static str> {
    let (mut seen, mut open, mut next) = (HashSet::from([first.clone()]), vec![first], Vec::new());
    while let Some(state) = open.pop() {
        steps(&state, &mut next)?;
        open.extend(next.drain(..).filter(|state| seen.insert(state.clone())));
    }
    Ok(seen.len())
}
