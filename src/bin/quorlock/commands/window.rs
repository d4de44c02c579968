//! `quorlock window`: shows or sets the guard window that is stored on the nodes, and lists clients that use another
//! window.
//!
//! The guard window must be at least as long as the longest TTL of any client.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use humantime::format_duration;
use quorlock::WindowError;
use serde_json::{Value, json};

use crate::args::Window;
use crate::connect::locking::LIBRARY_DEFAULT_GUARD_WINDOW;
use crate::connect::nodes;
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::format::millis;
use crate::output::report::{Report, escape_control_characters};
use crate::output::{out, scanning};

/// A restarted node grants no locks for about the length of the guard window. A window longer than this is probably a typo, such
/// as `5M` (months) for `5m` (minutes), so it needs `--force`.
const MAX_WINDOW_WITHOUT_FORCE: Duration = Duration::from_secs(24 * 3_600);
/// The JSON has all clients.
const MAX_CLIENTS_SHOWN: usize = 20;

/// The guard window of each registered client. `None` for a client whose version does not report that value.
type ClientWindows = BTreeMap<Arc<str>, Option<Duration>>;

pub(crate) async fn window(arguments: Window, report: &Report) -> Result<u8, Failure> {
    let existing = &arguments.existing;
    if let Some(window) = arguments.window
        && window > MAX_WINDOW_WITHOUT_FORCE
        && !arguments.force
    {
        return Err(Failure::usage(format!(
            "with this guard window, a node would grant no locks for {} after each restart (M means months, m minutes). If that is meant, add --force",
            format_duration(window)
        )));
    }
    // Changing the stored guard window needs all nodes, so wait for them longer than when only showing it.
    let grace = match arguments.window {
        Some(_) => existing.nodes.connect_timeout,
        None => nodes::REPORT_CONNECT_GRACE,
    };
    let redlock = nodes::connect_to_all(existing, None, grace).await?;
    let stored_before = redlock.guard_window();
    let stored = match arguments.window {
        Some(window) if arguments.force => redlock.force_guard_window(window).await,
        Some(window) => redlock.set_guard_window(window).await,
        None => Ok(()),
    };
    let found = scanning::show(report, nodes::builder_for(existing)?.registrations()).await;
    let found = found.map_err(Failure::usage)?;
    if let Some((node, fault)) = found.unlisted.first() {
        tracing::warn!("cannot list the clients to compare their guard windows: {node}: {fault}");
    }
    let lists = found.lists.into_iter();
    let mut clients: ClientWindows = lists
        .flat_map(|list| list.clients.into_iter().zip(list.windows))
        .collect();
    let window = arguments.window.or(redlock.guard_window());
    if let Some((client, Some(longest))) = clients.iter().max_by_key(|(_, window)| **window)
        && window.is_none()
        && *longest > LIBRARY_DEFAULT_GUARD_WINDOW
    {
        let longest = format_duration(*longest);
        tracing::warn!(
            "after the nodes restart, all clients may get no locks for {longest}: that is the TTL or guard window of {client}"
        );
    }
    let previous = stored_before.unwrap_or_else(|| shortest_window(&clients));
    // List only the clients whose guard window differs from the one stored on the nodes. If none is stored, list all clients
    // unless they all use the same value.
    let agreed = window.or(clients.values().next().copied().flatten());
    if window.is_some() || clients.values().all(|client_window| *client_window == agreed) {
        clients.retain(|_, client_window| *client_window != agreed);
    }
    stored.map_err(|error| failure(&error, &clients))?;
    if let Some(window) = arguments.window
        && window > previous
        && !report.is_json()
    {
        announce_pause(window, report);
    }
    out::print(report, || document(window, &clients), || text(window, &clients))?;
    Ok(exit::OK)
}

/// Without a stored window, each client uses its own. A client that is not registered just now is assumed to use the default.
fn shortest_window(clients: &ClientWindows) -> Duration {
    let windows = clients.values().flatten().copied();
    windows.fold(LIBRARY_DEFAULT_GUARD_WINDOW, Duration::min)
}

/// A longer window also applies to past restarts, so it can stop a node that already grants locks.
fn announce_pause(window: Duration, report: &Report) {
    let window = format_duration(window);
    report.event(&Event::Log {
        weight: EventLevel::Warning,
        text: &format!(
            "this window also applies to past restarts: with the restart guard on, a node that was found new or restarted within \
             about the last {window} may grant no locks for the rest of that time. `quorlock status` shows any pause"
        ),
    });
}

fn failure(error: &WindowError, clients: &ClientWindows) -> Failure {
    match error {
        WindowError::OtherList { .. } => Failure::new(
            exit::MISCONFIGURED,
            format!("{error}. If this node list replaces that one, add --force"),
        ),
        WindowError::InUse { .. } => Failure::new(
            exit::HELD,
            format!(
                "{error}. If no lock is held for longer, add --force{}",
                client_list(clients, "; ")
            ),
        ),
        _ => Failure::new(exit::NO_QUORUM, error.to_string()),
    }
}

fn document(window: Option<Duration>, clients: &ClientWindows) -> Value {
    let disagreeing: Vec<Value> = clients
        .iter()
        .map(|(client, window)| json!({"client": &**client, "window_ms": window.map(millis)}))
        .collect();
    json!({"window_ms": window.map(millis), "disagreeing": disagreeing})
}

fn text(window: Option<Duration>, clients: &ClientWindows) -> String {
    let mut text = match window {
        Some(window) => format!("the set's guard window is {}", format_duration(window)),
        None => "the nodes store no guard window: each client uses its own".to_owned(),
    };
    if !clients.is_empty() {
        let _ = write!(text, "\nclients that disagree:{}", client_list(clients, "\n  "));
    }
    text + "\n"
}

/// Formats each client with its guard window. `separator` precedes every entry.
fn client_list(clients: &ClientWindows, separator: &str) -> String {
    let mut list = String::new();
    for (client, window) in clients.iter().take(MAX_CLIENTS_SHOWN) {
        let client = escape_control_characters(client);
        list += &match window {
            Some(window) => format!("{separator}{client}: {}", format_duration(*window)),
            None => {
                format!("{separator}{client}: window not reported; version 0.2.0 ignores the stored window")
            }
        };
    }
    if clients.len() > MAX_CLIENTS_SHOWN {
        let _ = write!(list, "{separator}and {} more", clients.len() - MAX_CLIENTS_SHOWN);
    }
    list
}
