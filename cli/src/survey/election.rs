//! Follows a leader election, and describes its current leader.

use quorlock::{Election, ElectionState};

use crate::exit::Failure;
use crate::output::holder;

/// Calls `show` with the election's state, and again after each change, until `show` returns `false` or
/// fails.
pub(crate) async fn follow(
    election: &Election,
    show: impl Fn(&ElectionState) -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let mut states = election.observe().map_err(Failure::usage)?;
    while states.changed().await.is_ok() {
        let state = states.borrow_and_update().clone();
        if !show(&state)? {
            break;
        }
    }
    Ok(())
}

/// Describes the state of the election `name` in one line.
pub(crate) fn words(name: &str, state: &ElectionState) -> String {
    match state {
        ElectionState::Led(leader) => {
            let by = holder::or_unknown(&leader.holder);
            let note = holder::note_words(leader.note.as_deref());
            format!("{name} is led by {by}, in term {}{note}", leader.term)
        }
        ElectionState::Vacant => format!("{name} has no leader"),
        _ => format!(
            "the leader of {name} is unknown: too many nodes are unreachable or may have just lost data, or the leader's term number \
             (its fencing token) cannot be read; `quorlock status` and `quorlock show` say why"
        ),
    }
}
