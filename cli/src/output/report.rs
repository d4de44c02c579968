//! Writes events to stderr without blocking the caller.
//!
//! A write blocks if stderr is a full pipe, or a terminal paused with Ctrl-S. That must not delay a lease
//! renewal, so a dedicated thread does the writing. If its queue is full, new events are dropped.

use std::io::{IsTerminal, Write, stderr};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};

use super::event::{Event, EventLevel};
use super::format::{is_unprintable, json_line};
use super::progress::Progress;
use super::stream::Blocking;
use crate::args::Output;
use crate::exit::{self, Failure};

/// How many messages may wait for the writer thread before new ones are dropped.
const QUEUE_CAPACITY: usize = 1_000;
/// How long [`Report::flush`] waits for the queued events to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// A handle for reporting events on stderr. Clones share one queue and one writer thread.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    queue: SyncSender<Message>,
    /// The least important level that is still printed.
    verbosity: EventLevel,
    is_json: bool,
    has_colours: bool,
    /// Whether to draw progress bars. They need a terminal, and are disabled by `--json` and `--quiet`.
    shows_progress: bool,
    /// The warnings about settings that have no effect, which an error repeats.
    ignored_settings: Arc<Mutex<Vec<String>>>,
}

/// A request to the writer thread.
#[derive(Debug)]
enum Message {
    Write(String),
    Progress(Option<(usize, usize, String)>),
    /// Acknowledge once all earlier messages have been handled.
    Flush(SyncSender<()>),
}

impl Report {
    /// Starts the writer thread, with the verbosity and format that the options select.
    pub(crate) fn start(output: &Output) -> Report {
        let choice = AutoStream::choice(&stderr());
        let (queue, messages) = sync_channel(QUEUE_CAPACITY);
        // If the thread cannot be spawned, events are lost, but the CLI still works.
        let _ = thread::Builder::new()
            .name("report".into())
            .spawn(move || run_writer(&messages, choice));
        let verbosity = match (output.quiet, output.verbose) {
            (true, _) => EventLevel::Error,
            // With `--json`, also print details by default, because a consuming program needs the `acquired`
            // event.
            (false, 0) if output.json => EventLevel::Detail,
            (false, 0) => EventLevel::Notice,
            (false, 1) if !output.json => EventLevel::Detail,
            (false, _) => EventLevel::Debug,
        };
        Report {
            queue,
            verbosity,
            is_json: output.json,
            has_colours: choice != ColorChoice::Never,
            shows_progress: stderr().is_terminal() && !output.json && !output.quiet,
            ignored_settings: Arc::default(),
        }
    }

    pub(crate) fn is_json(&self) -> bool {
        self.is_json
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.verbosity == EventLevel::Error
    }

    /// Prints `event` if the verbosity level includes it.
    pub(crate) fn event(&self, event: &Event<'_>) {
        if event.weight() <= self.verbosity {
            self.print(event);
        }
    }

    /// Warns of a setting that has no effect, and keeps the warning, because it may explain an error.
    pub(crate) fn ignored_setting(&self, text: &str) {
        let weight = EventLevel::Warning;
        self.event(&Event::Log { weight, text });
        let mut kept = self
            .ignored_settings
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        kept.push(text.to_owned());
    }

    /// Returns the warnings of [`ignored_setting`](Self::ignored_setting).
    pub(crate) fn ignored_settings(&self) -> Vec<String> {
        self.ignored_settings
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Prints `event` regardless of the verbosity level.
    pub(crate) fn print(&self, event: &Event<'_>) {
        let text = if self.is_json {
            json_line(event.json())
        } else {
            let style = self.style(event.weight());
            event
                .lines()
                .iter()
                .map(|line| format!("{style}quorlock:{style:#} {}\n", escape_control_characters(line)))
                .collect()
        };
        let _ = self.queue.try_send(Message::Write(text));
    }

    /// Updates the progress bar from `(position, total, label)`. `None` hides the bar.
    pub(crate) fn progress(&self, progress: Option<(usize, usize, &str)>) {
        if self.shows_progress {
            let progress = progress.map(|(position, total, label)| (position, total, label.to_owned()));
            let _ = self.queue.try_send(Message::Progress(progress));
        }
    }

    /// Reports the failure with which the CLI is about to exit.
    pub(crate) fn failure(&self, failure: &Failure) {
        // With `--quiet` and a conflict exit code of 0, a held lock is an expected skip. Print nothing,
        // because cron would mail any output. `--json` still gets the event.
        let is_skip = failure.is_contention && failure.code == exit::OK;
        if is_skip && self.is_quiet() && !self.is_json {
            return;
        }
        self.event(&Event::Failure {
            code: failure.code,
            message: &failure.message,
            details: &failure.details,
        });
    }

    /// Waits up to [`FLUSH_TIMEOUT`] until all queued events are written.
    pub(crate) fn flush(&self) {
        let (done, written) = sync_channel(1);
        if self.queue.try_send(Message::Flush(done)).is_ok() {
            let _ = written.recv_timeout(FLUSH_TIMEOUT);
        }
    }

    fn style(&self, weight: EventLevel) -> Style {
        match weight {
            _ if !self.has_colours => Style::new(),
            EventLevel::Error => AnsiColor::Red.on_default().bold(),
            EventLevel::Warning => AnsiColor::Yellow.on_default().bold(),
            EventLevel::Notice => Style::new().bold(),
            EventLevel::Detail | EventLevel::Debug => Style::new().dimmed(),
        }
    }
}

/// Escapes control characters, which a terminal would interpret, and bidirectional marks, which would hide or
/// reorder text. Lock names and server messages are untrusted, and may contain both.
pub(crate) fn escape_control_characters(line: &str) -> String {
    let mut escaped = String::with_capacity(line.len());
    for character in line.chars() {
        if is_unprintable(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// As [`escape_control_characters`], but keeps line breaks.
pub(crate) fn escape_lines(text: &str) -> String {
    let lines: Vec<String> = text.split('\n').map(escape_control_characters).collect();
    lines.join("\n")
}

/// The writer thread: handles messages until every [`Report`] has been dropped.
fn run_writer(messages: &Receiver<Message>, choice: ColorChoice) {
    // Block signals on this thread. With `stty tostop`, a write from a background process would otherwise
    // raise SIGTTOU and suspend this process.
    let _ = nix::sys::signal::SigSet::all().thread_block();
    let stream: Box<dyn Write> = Box::new(Blocking(stderr()));
    let mut out = AutoStream::new(stream, choice);
    let mut progress = Progress::default();
    for order in messages {
        match order {
            Message::Write(text) => progress.suspend(|| {
                let _ = out.write_all(text.as_bytes()); // there is nowhere to report a failed write to stderr
            }),
            Message::Progress(to) => progress.show(to),
            Message::Flush(done) => {
                let _ = done.send(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_control_and_bidi_characters() {
        assert_eq!(escape_control_characters("a\u{1b}[2J"), "a\\u{1b}[2J");
        assert_eq!(
            escape_control_characters("a\u{202e}b\u{2066}"),
            "a\\u{202e}b\\u{2066}"
        );
        assert_eq!(escape_control_characters("nächtlich 錠"), "nächtlich 錠");
    }
}
