//! `quorlock leader`: shows the current leader of an election, once or (with `--watch`) on every change.

use std::time::Instant;

use quorlock::ElectionState;
use serde_json::{Value, json};

use crate::args::Leader;
use crate::connect::nodes;
use crate::exit::{self, Failure};
use crate::output::format::millis;
use crate::output::report::{Report, escape_control_characters};
use crate::output::{holder, out};
use crate::process::signals::{END, Signals};
use crate::survey::election::{follow, words};
use crate::survey::lock_text::require_known_format;

pub(crate) async fn leader(arguments: Leader, report: &Report) -> Result<u8, Failure> {
    if arguments.watch {
        let watched = Signals::listen(&END)?.or(watch(&arguments, report)).await;
        // A signal is the normal way to end `--watch`, so it is not an error.
        return watched.unwrap_or(Ok(())).map(|()| exit::OK);
    }
    let name = &arguments.election;
    let redlock = nodes::observe_nodes(&arguments.inspected, Some(name)).await?;
    let election = redlock.election(name);
    let state = election.state().await.map_err(Failure::usage)?;
    print(name, &state, report)?;
    if state == ElectionState::Unknown {
        require_known_format(&redlock.inspect(name).await.map_err(Failure::usage)?)?;
    }
    Ok(match state {
        ElectionState::Led(_) => exit::OK,
        ElectionState::Vacant => exit::NO_LEADER,
        _ => exit::NO_QUORUM,
    })
}

async fn watch(arguments: &Leader, report: &Report) -> Result<(), Failure> {
    let name = &arguments.election;
    let redlock = nodes::observe_nodes(&arguments.inspected, Some(name)).await?;
    let election = redlock.election(name);
    follow(&election, |state: &ElectionState| print(name, state, report)).await
}

/// Prints the election's state. Returns `false` if standard output is a closed pipe.
fn print(name: &str, state: &ElectionState, report: &Report) -> Result<bool, Failure> {
    out::print_one(
        report,
        || document(name, state),
        || format!("{}\n", escape_control_characters(&words(name, state))),
    )
}

fn document(name: &str, state: &ElectionState) -> Value {
    let status = match state {
        ElectionState::Led(_) => "led",
        ElectionState::Vacant => "vacant",
        _ => "unknown",
    };
    let leader = state.leader();
    json!({
        "election": name, "status": status, "term": leader.map(|leader| leader.term.get()),
        "holder": leader.and_then(|leader| leader.holder.as_ref()).map(holder::document),
        "note": leader.and_then(|leader| leader.note.as_deref()),
        "remaining_ms": leader.map(|leader| millis(leader.until.saturating_duration_since(Instant::now()))),
    })
}
