//! `quorlock status`: shows which nodes can grant locks, and why the others cannot.

use quorlock::ConnectError;
use quorlock::node::Fault;

use crate::args::Status;
use crate::connect::{late_nodes, locking, nodes};
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::out;
use crate::output::report::Report;
use crate::survey::node_states::{Verdict, document, lines, text};

pub(crate) async fn status(arguments: Status, report: &Report) -> Result<u8, Failure> {
    let builder = nodes::builder_for(&arguments.existing)?.observe();
    let builder = locking::with_times(builder, &arguments.times);
    let (redlock, error) = nodes::connect_despite_errors(builder, late_nodes::REPORT_GRACE).await?;
    if let Some(window) = locking::window_below_ttl(&redlock, &arguments.times)
        && arguments.times.is_ttl_given
    {
        let window = humantime::format_duration(window);
        tracing::warn!(
            "--ttl is longer than the guard window of {window}, so `run`, `lead` and `hold` get leases of {window}, and \
             `acquire` fails: use a shorter --ttl, or give every client of this key prefix a longer window"
        );
    }
    let lines = lines(&redlock).await;
    // `view` is the node list in effect. While nodes are being added or removed, it also has the new list as its target.
    let view = redlock.watch_nodes().borrow().clone();
    if view.target().is_some() {
        let text = &format!(
            "the node set is {view}: locks also need a quorum of the new nodes, which `quorlock members` shows"
        );
        report.event(&Event::Log {
            weight: EventLevel::Warning,
            text,
        });
    }
    let verdict = Verdict::of(&lines);
    out::print(report, || document(&lines, &verdict), || text(&lines, &verdict))?;
    let is_misconfigured = matches!(error, Some(ConnectError::Misconfigured(_)))
        || lines
            .iter()
            .any(|line| matches!(line.fault, Some(Fault::Unfit(_))));
    if is_misconfigured {
        return Ok(exit::MISCONFIGURED);
    }
    if arguments.all && verdict.ready < lines.len() {
        return Ok(exit::NO_QUORUM);
    }
    Ok(verdict.code())
}
