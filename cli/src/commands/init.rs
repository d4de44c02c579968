//! `quorlock init`: declares the nodes to be new, so that they grant locks immediately.
//!
//! A client cannot distinguish a new node from one that lost its data, so the restart guard normally excludes both
//! until any lost locks have expired. This command skips that wait after checking for signs of earlier use and asking
//! for confirmation.

use quorlock::cli::RedlockExt;
use quorlock::{InitError, NodeStatus, Redlock};
use serde_json::json;

use crate::args::Init;
use crate::connect::nodes;
use crate::exit::{self, Failure};
use crate::output::report::Report;
use crate::output::{out, question, scanning};

const RISK: &str = "Restarted or emptied nodes can look like new ones, and a lock that they have lost could be granted to a second client.";

pub(crate) async fn init(arguments: Init, report: &Report) -> Result<u8, Failure> {
    let existing = &arguments.existing;
    let redlock = nodes::connect_to_all(existing, None, existing.nodes.connect_timeout).await?;

    let (outcome, text) = if redlock.nodes().iter().all(grants_locks) {
        redlock
            .check_addresses()
            .await
            .map_err(|error| failure(error, &redlock))?;
        if redlock.has_restart_guard() {
            ("unchanged", "the nodes already grant locks")
        } else {
            (
                "unchanged",
                "not changed: with the restart guard off, the nodes already grant locks",
            )
        }
    } else if arguments.yes || is_confirmed(&redlock, report).await? {
        with_progress(&redlock, report, redlock.declare_new()).await?;
        ("declared", "the nodes now grant locks")
    } else {
        ("declined", "not changed")
    };
    out::print(
        report,
        || json!({"outcome": outcome, "key_prefix": redlock.prefix_of_keys()}),
        || naming_prefix(text, &redlock) + "\n",
    )?;
    Ok(exit::OK)
}

/// Asks the operator, unless the nodes would be refused anyway.
async fn is_confirmed(redlock: &Redlock, report: &Report) -> Result<bool, Failure> {
    with_progress(redlock, report, redlock.check_new()).await?;
    if !question::is_possible() {
        return Err(Failure::usage(naming_prefix(
            "cannot ask for confirmation without a terminal: give --yes if no lock was ever taken on these nodes",
            redlock,
        )));
    }
    let prefix = redlock.prefix_of_keys();
    let text = format!(
        "{RISK}\nThe key prefix is {prefix:?}. Are these nodes new, so that no lock was ever taken on them? [y/N] "
    );
    Ok(question::ask(text).await)
}

async fn with_progress(
    redlock: &Redlock,
    report: &Report,
    check: impl Future<Output = Result<(), InitError>>,
) -> Result<(), Failure> {
    report.progress(Some((0, 1, "watching for running clients")));
    let checked = scanning::show(report, check).await;
    report.progress(None);
    // Wait until the progress bar is cleared, so that it does not overwrite the prompt or the result.
    report.flush();
    checked.map_err(|error| failure(error, redlock))
}

/// Returns whether the node is connected and its votes count.
fn grants_locks(node: &NodeStatus) -> bool {
    nodes::warnings(node.state.clone()).is_ok() && node.left_out.is_none()
}

/// Each key prefix has its own restart guard, so an answer says nothing about a program with another prefix.
fn naming_prefix(answer: &str, redlock: &Redlock) -> String {
    format!("{answer} (key prefix {:?})", redlock.prefix_of_keys())
}

fn failure(error: InitError, redlock: &Redlock) -> Failure {
    let code = match error {
        InitError::InUse { .. } => exit::HELD,
        InitError::Unfit { .. } => exit::MISCONFIGURED,
        _ => exit::NO_QUORUM,
    };
    Failure::new(code, naming_prefix(&error.to_string(), redlock))
}
