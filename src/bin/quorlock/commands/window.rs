//! `quorlock window`: shows the set's guard window and the clients that disagree, or stores it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use humantime::format_duration;
use quorlock::WindowError;
use serde_json::json;

use crate::args::Window;
use crate::connect::nodes;
use crate::exit::{self, Failure};
use crate::output::format::millis;
use crate::output::out;
use crate::output::report::{Report, escape_control_characters};

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Clients with their windows. `None` if a client does not tell.
type Clients = BTreeMap<Arc<str>, Option<Duration>>;

pub(crate) async fn window(arguments: Window, report: &Report) -> Result<u8, Failure> {
    let existing = &arguments.existing;
    if let Some(window) = arguments
        .window
        .filter(|window| *window > DAY && !arguments.force)
    {
        return Err(Failure::usage(format!(
            "each restart would stop a node for {}: M means months, m minutes. If that is meant, add --force",
            format_duration(window)
        )));
    }
    let grace = match arguments.window {
        Some(_) => existing.nodes.connect_timeout,
        None => nodes::GRACE_OF_REPORTS,
    };
    let redlock = nodes::connect_to_all(existing, None, grace).await?;
    let stored = match arguments.window {
        Some(window) if arguments.force => redlock.force_guard_window(window).await,
        Some(window) => redlock.set_guard_window(window).await,
        None => Ok(()),
    };
    let found = nodes::builder_for(existing)?.registrations().await;
    let found = found.map_err(Failure::usage)?;
    if let Some((node, fault)) = found.unlisted.first() {
        tracing::warn!("clients that disagree are not listed: {node}: {fault}");
    }
    let lists = found.lists.into_iter();
    let mut clients: Clients = lists
        .flat_map(|list| list.clients.into_iter().zip(list.windows))
        .collect();
    let window = arguments.window.or(redlock.guard_window());
    // Without a stored window, clients disagree with each other.
    let agreed = window.or(clients.values().next().copied().flatten());
    if window.is_some() || clients.values().all(|own| *own == agreed) {
        clients.retain(|_, own| *own != agreed);
    }
    stored.map_err(|error| failure(&error, &clients))?;
    let document = || {
        let client = |(client, own): (&Arc<str>, &Option<Duration>)| json!({"client": &**client, "window_ms": own.map(millis)});
        json!({"window_ms": window.map(millis), "disagreeing": Vec::from_iter(clients.iter().map(client))})
    };
    out::print(report, document, || text(window, &clients))?;
    Ok(exit::OK)
}

fn failure(error: &WindowError, clients: &Clients) -> Failure {
    match error {
        WindowError::OtherList { .. } => Failure::new(
            exit::MISCONFIGURED,
            format!("{error}. If this list replaces it, add --force"),
        ),
        WindowError::InUse { .. } => Failure::new(
            exit::HELD,
            format!(
                "{error}. If no lock is held for longer, add --force{}",
                lines(clients, "; ")
            ),
        ),
        _ => Failure::new(exit::NO_QUORUM, error.to_string()),
    }
}

fn text(window: Option<Duration>, clients: &Clients) -> String {
    let mut text = match window {
        Some(window) => format!("the set's guard window is {}", format_duration(window)),
        None => "the nodes store no guard window: each client uses its own".to_owned(),
    };
    if !clients.is_empty() {
        let _ = write!(text, "\nclients that disagree:{}", lines(clients, "\n  "));
    }
    text + "\n"
}

fn lines(clients: &Clients, separator: &str) -> String {
    let escaped = clients
        .iter()
        .map(|(client, own)| (escape_control_characters(client), own));
    let line = |(client, own): (String, &Option<Duration>)| match own {
        Some(own) => format!("{separator}{client}: {}", format_duration(*own)),
        None => format!("{separator}{client}: does not tell; version 0.2.0 ignores the set's window"),
    };
    escaped.map(line).collect()
}
