//! A `tracing` subscriber that prints log records as CLI events, so that they follow `--json` and never
//! block.

use std::collections::HashMap;
use std::fmt::{self, Write};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::field::{Field, Visit};
use tracing::{Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, registry};

use super::event::{Event, EventLevel};
use super::report::Report;
use crate::args::Output;
use crate::args::variables::LOG;
use crate::exit::Failure;

/// The log target of the library's warning that the restart guard is disabled. That warning is suppressed, because the CLI prints
/// its own once per process instead of once per client.
const GUARD_OFF_TARGET: &str = "quorlock::guard_off";

/// The log target of the heartbeat's warnings, such as a rollback of a node's data. Each of these warnings reports a separate incident,
/// so it is printed even if the same warning was just printed for another node.
const INCIDENT_TARGET: &str = "quorlock::redis::heartbeat";

/// Hides the warnings about nodes that grant no locks, which the commands report themselves.
const OUTAGES: &str = "quorlock::guard=error,quorlock::quorum=error,quorlock::redis::connection=error";

/// Hides the warning that a node may evict locks, which cron would mail after every run. `status` and `doctor` show the policy.
const EVICTION: &str = "quorlock::eviction=error";

/// For this long, a warning about one node stands for the same warning about the others. Later, it is news again.
const WARNING_LIFETIME: Duration = Duration::from_secs(120);

/// Installs the global subscriber, which sends log records to `report`. `settings_shown` hides the library's
/// warnings about server settings, for subcommands that print those warnings themselves.
pub(crate) fn start(report: &Report, output: &Output, settings_shown: bool) -> Result<(), Failure> {
    let chosen = std::env::var(LOG).ok().filter(|filters| !filters.is_empty());
    let layer = ReportLayer {
        report: report.clone(),
        warned: (chosen.is_none() && output.verbose < 2).then(Mutex::default),
    };
    let filters = match chosen {
        Some(filters) => filters,
        None => match (output.quiet, output.verbose) {
            // Even `--quiet` shows the key prefix warning, because it means that a lock can have two holders. The
            // warnings about the command's processes mean that the command may keep the lock, or outlive it.
            // A misconfigured node would otherwise keep a job waiting in silence for hours.
            (true, _) => {
                "error,quorlock::prefix=warn,quorlock::process=warn,quorlock::misconfigured=warn".to_owned()
            }
            (false, 0 | 1) if settings_shown => {
                format!("warn,{OUTAGES},{EVICTION},quorlock::redis::settings=error")
            }
            // Hide the library's warnings about a lost lease, clients with different node lists, and the restart guard, because
            // the CLI reports these conditions itself.
            (false, 0 | 1) => format!(
                "warn,{OUTAGES},{EVICTION},quorlock::lease=error,quorlock::lease::leadership=warn,\
                 quorlock::lease::note=warn,quorlock::redis::lists=error"
            ),
            (false, 2) => "quorlock=debug,warn".to_owned(),
            (false, _) => "trace".to_owned(),
        },
    };
    let filter = EnvFilter::try_new(filters)
        // The parser's error may quote the value.
        .map_err(|_| {
            Failure::usage(format!(
                "{LOG} is not a valid log filter (such as quorlock=debug)"
            ))
        })?;
    registry()
        .with(filter)
        .with(layer)
        .try_init()
        .map_err(|error| Failure::system("start logging", &error))
}

struct ReportLayer {
    report: Report,
    /// When each recent warning about a node was printed. `None` if the user has asked for the whole log.
    warned: Option<Mutex<HashMap<String, Instant>>>,
}

impl ReportLayer {
    /// Notes a warning, and returns whether it was just printed for another node, or by another client of this process.
    fn is_repeated(&self, fields: &Fields) -> bool {
        let Some(warned) = self.warned.as_ref().filter(|_| !fields.node.is_empty()) else {
            return false;
        };
        let mut warned = warned.lock().unwrap_or_else(PoisonError::into_inner);
        warned.retain(|_, printed| printed.elapsed() < WARNING_LIFETIME);
        let warning = format!("{}{}", fields.message, fields.others);
        let is_known = warned.contains_key(&warning);
        warned.entry(warning).or_insert_with(Instant::now);
        is_known
    }
}

impl<S: Subscriber> Layer<S> for ReportLayer {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if event.metadata().target() == GUARD_OFF_TARGET {
            return;
        }
        let mut fields = Fields::default();
        event.record(&mut fields);
        let weight = match *event.metadata().level() {
            Level::ERROR => EventLevel::Error,
            Level::WARN if event.metadata().target() != INCIDENT_TARGET && self.is_repeated(&fields) => {
                return;
            }
            Level::WARN => EventLevel::Warning,
            Level::INFO => EventLevel::Detail,
            _ => EventLevel::Debug,
        };
        // The log filter has already selected this record, so use `print`, which skips the verbosity check.
        self.report.print(&Event::Log {
            weight,
            text: &fields.text(),
        });
    }
}

/// The fields of one log record, formatted as `node: message key=value …`.
#[derive(Default)]
struct Fields {
    node: String,
    message: String,
    others: String,
}

impl Fields {
    fn text(&self) -> String {
        if self.node.is_empty() {
            format!("{}{}", self.message, self.others)
        } else {
            format!("{}: {}{}", self.node, self.message, self.others)
        }
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "node" => write!(self.node, "{value:?}"),
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.others, " {name}={value:?}"),
        };
    }
}
