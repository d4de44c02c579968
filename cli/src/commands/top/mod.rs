//! `quorlock top`: a full-screen display of the nodes and their locks that refreshes periodically.
//!
//! A background task takes surveys, which are snapshots of all nodes and locks. The event loop in this file redraws the
//! screen after each survey, key press and timer tick. Without a terminal, the command prints a single survey.
//!
//! * `state.rs`: the state of the user interface, and key handling.
//! * `view.rs`: draws the screen.
//! * `node_text.rs`: the nodes' states, in full and in short.
//! * `fit.rs`: shortens and wraps text.
//! * `keyboard.rs`: reads terminal events.

mod fit;
mod keyboard;
mod node_text;
mod state;
mod view;

use std::fmt::Write as _;
use std::future::pending;
use std::io::{Error, IsTerminal, stdin, stdout};
use std::mem::ManuallyDrop;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use quorlock::node::OwnerToken;
use ratatui::DefaultTerminal;
use serde_json::{Value, json};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use crate::args::Top;
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::format::short;
use crate::output::report::Report;
use crate::output::{holder, out, scanning};
use crate::process::signals::{self, Signals};
use crate::survey::breaking::{STOP_ACK_TIMEOUT, stop_and_break};
use crate::survey::listing::MAX_SHOWN_LOCKS;
use crate::survey::lock_text;
use crate::survey::node_states::{self, Verdict};
use crate::survey::surveyor::{Survey, Surveyor};
use state::{KeyAction, State};

/// How often the screen is redrawn without a key press or new data from the nodes, so that the displayed times keep advancing.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn top(arguments: Top, report: &Report) -> Result<End, Failure> {
    let mut signals = Signals::listen(&signals::END)?;
    if !is_interactive(report) {
        let surveying = async { Ok(start(&arguments).await?.whole_survey().await) };
        let survey = match signals.or(scanning::show(report, surveying)).await {
            Ok(survey) => survey?,
            Err(_) => return Ok(End::Code(exit::OK)),
        };
        out::print(report, || document(&survey), || text(&survey))?;
        return Ok(End::Code(exit::OK));
    }
    // Write pending warnings now, because they would corrupt the full-screen display.
    report.flush();
    let result = match ratatui::try_init() {
        Ok(terminal) => {
            // Never drop the `Terminal`. Its destructor prints an error if it cannot show the cursor, and that print
            // panics if the terminal has been closed.
            let mut terminal = ManuallyDrop::new(terminal);
            let result = event_loop(&mut terminal, &arguments, &mut signals).await;
            let _ = terminal.show_cursor();
            result
        }
        Err(error) => Err(terminal_failure(error)),
    };
    // Ignore a failure to restore the terminal, so that it does not hide an earlier error.
    let _ = ratatui::try_restore();
    result
}

fn terminal_failure(error: Error) -> Failure {
    Failure::system("use the terminal", &error)
}

async fn start(arguments: &Top) -> Result<Arc<Surveyor>, Failure> {
    Surveyor::start(&arguments.existing, &arguments.times, arguments.every).await
}

/// Returns whether `top` shows the full-screen display, rather than printing one snapshot of the nodes and locks and exiting.
pub(crate) fn is_interactive(report: &Report) -> bool {
    !report.is_json() && stdin().is_terminal() && stdout().is_terminal()
}

/// Draws the screen and handles events, until the user quits or a signal arrives.
async fn event_loop(
    terminal: &mut DefaultTerminal,
    arguments: &Top,
    signals: &mut Signals,
) -> Result<End, Failure> {
    let mut keys = keyboard::read().map_err(terminal_failure)?;
    let mut state = State::default();
    let mut redraw = interval_at(Instant::now(), REDRAW_INTERVAL);
    redraw.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut starting = pin!(start(arguments).fuse());
    // `surveyor` and `surveys` are `None` until the nodes are connected.
    let mut surveyor = None;
    let mut surveys = None;
    let mut breaking = None;
    let (progress_sender, mut break_progress) = channel(1);
    loop {
        terminal
            .draw(|frame| view::draw(frame, &state))
            .map_err(terminal_failure)?;
        tokio::select! {
            _ = redraw.tick() => {}
            started = &mut starting => {
                let started = started?;
                surveys = Some(spawn_surveys(started.clone(), arguments.every));
                surveyor = Some(started);
            }
            survey = next_survey(&mut surveys) => match survey {
                Some(survey) => state.update(survey),
                None => return Err(terminal_failure(Error::other("the task that reads the nodes has stopped"))),
            },
            outcome = wait_if_some(&mut breaking) => {
                breaking = None;
                // A late report of the wait must not replace the outcome.
                let _ = break_progress.try_recv();
                state.set_message(outcome);
            }
            Some(message) = break_progress.recv() => state.set_message(message),
            _ = signals.next() => return Ok(End::Code(exit::OK)),
            event = keys.recv() => {
                let Some(event) = event else {
                    return Err(terminal_failure(Error::other("cannot read from the keyboard")));
                };
                state.footer_capacity = view::footer_capacity(terminal.size().map_err(terminal_failure)?);
                match (state.handle_event(&event), &surveyor) {
                    (KeyAction::Quit, _) => return Ok(End::Code(exit::OK)),
                    (KeyAction::Break(lock, owner), Some(surveyor)) => {
                        state.set_message(format!("breaking: {lock}"));
                        let progress = progress_sender.clone();
                        breaking = Some(break_lock(surveyor.clone(), lock, owner, progress).boxed());
                    }
                    _ => {}
                }
            }
        }
    }
}

/// Receives the next snapshot of the nodes and locks. Stays pending while the nodes are not connected yet, which disables its
/// `select!` branch.
async fn next_survey(surveys: &mut Option<Receiver<Arc<Survey>>>) -> Option<Arc<Survey>> {
    match surveys {
        Some(surveys) => surveys.recv().await,
        None => pending().await,
    }
}

/// Awaits `work`. Stays pending if there is no work, which disables its `select!` branch.
async fn wait_if_some<T>(work: &mut Option<BoxFuture<'_, T>>) -> T {
    match work {
        Some(work) => work.await,
        None => pending().await,
    }
}

/// Takes the lock away from its holder, and returns a message for the screen's footer. `progress` gets the
/// message to show while the holder is awaited.
async fn break_lock(
    surveyor: Arc<Surveyor>,
    lock: Arc<str>,
    owner: OwnerToken,
    progress: Sender<String>,
) -> String {
    let on_waiting = |limit| {
        let limit = short(limit);
        let _ = progress.try_send(format!(
            "waiting up to {limit}; `quorlock break --now` does not wait: {lock}"
        ));
    };
    let breaking = stop_and_break(
        surveyor.redlock(),
        &lock,
        owner,
        Some(STOP_ACK_TIMEOUT),
        &on_waiting,
    );
    let message = match breaking.await {
        Ok((outcome, votes)) => outcome.words(&votes),
        Err(error) => error.to_string(),
    };
    format!("{message}: {lock}")
}

/// Spawns a task that takes snapshots of the nodes and locks, pausing for `interval` after each one. A separate task keeps the
/// interface responsive while nodes are slow.
fn spawn_surveys(surveyor: Arc<Surveyor>, interval: Duration) -> Receiver<Arc<Survey>> {
    let (sender, surveys) = channel(1);
    tokio::spawn(async move {
        while sender.send(Arc::new(surveyor.survey().await)).await.is_ok() {
            sleep(interval).await;
        }
    });
    surveys
}

fn document(survey: &Survey) -> Value {
    let locks: Vec<Value> = survey.locks_now().iter().map(holder::lock_document).collect();
    let are_locks_known = survey.has_seen_all_locks();
    let unread = survey.locks.unread.iter();
    let unread: Vec<Value> = unread
        .map(|(node, why)| json!({"node": &**node, "trouble": why}))
        .collect();
    json!({
        "status": node_states::document(&survey.nodes, &Verdict::of(&survey.nodes)),
        "held": are_locks_known.then_some(survey.locks.held), "uncertain": are_locks_known.then_some(survey.locks.uncertain),
        "unread_nodes": unread, "is_cut": survey.locks.is_cut, "locks": locks,
        "has_more": survey.locks.has_more,
    })
}

fn text(survey: &Survey) -> String {
    let mut text = node_states::text(&survey.nodes, &Verdict::of(&survey.nodes));
    let _ = writeln!(text, "{}", survey.describe_locks());
    if !survey.locks.unread.is_empty() {
        let _ = writeln!(text, "{}", survey.describe_unread_nodes());
    }
    text.extend(survey.locks_now().iter().map(lock_text::line));
    if survey.locks.has_more {
        let _ = writeln!(
            text,
            "these are the first {MAX_SHOWN_LOCKS}: `quorlock locks` lists all"
        );
    }
    text
}
