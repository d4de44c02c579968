//! `quorlock leader`: shows who leads an election.

use std::time::Instant;

use quorlock::{Election, ElectionState};
use serde_json::{Value, json};

use crate::args::Leader;
use crate::exit::{self, Failure};
use crate::format::millis;
use crate::report::{Report, escape_control_characters};
use crate::signals::{END, Signals};
use crate::{holder, nodes, out, show};

pub(crate) async fn leader(arguments: Leader, report: &Report) -> Result<u8, Failure> {
    let name = &arguments.election;
    let redlock = nodes::look(&arguments.inspected).await?;
    let election = redlock.election(name);
    let print = |state: &ElectionState| {
        let line = || format!("{}\n", escape_control_characters(&words(name, state)));
        out::print_one(report, || document(name, state), line)
    };
    if arguments.watch {
        let watched = Signals::listen(&END)?.or(follow(&election, print)).await;
        return watched.unwrap_or(Ok(())).map(|()| exit::OK);
    }
    let state = election.state().await.map_err(Failure::usage)?;
    print(&state)?;
    if state == ElectionState::Unknown {
        show::require_known_format(&redlock.inspect(name).await.map_err(Failure::usage)?)?;
    }
    Ok(match state {
        ElectionState::Led(_) => exit::OK,
        ElectionState::Vacant => exit::NO_LEADER,
        _ => exit::NO_QUORUM,
    })
}

/// Shows the state and each change, as long as `show` returns `true`.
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

pub(crate) fn words(name: &str, state: &ElectionState) -> String {
    match state {
        ElectionState::Led(leader) => {
            let by = leader
                .holder
                .as_ref()
                .map_or("an unknown client".to_owned(), holder::words);
            format!("{name} is led by {by}, in term {}", leader.term)
        }
        ElectionState::Vacant => format!("{name} has no leader"),
        _ => format!(
            "the leader of {name} is unknown: too many nodes are out of reach or left out for now, or its term cannot be read; \
             `quorlock status` and `quorlock show` say why"
        ),
    }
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
        "remaining_ms": leader.map(|leader| millis(leader.until.saturating_duration_since(Instant::now()))),
    })
}
