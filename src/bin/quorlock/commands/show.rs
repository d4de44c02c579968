//! `quorlock show`: shows who holds a lock, and what each node has of it.

use quorlock::{LockStatus, NodeInspection, NodeMarks};

use crate::args::Show;
use crate::connect::nodes::{self, observe_nodes, quorum};
use crate::exit::{self, Failure};
use crate::output::report::Report;
use crate::output::{holder, out};
use crate::survey::lock_text::{require_known_format, text_with_periods};
use crate::survey::{marks, periods};

pub(crate) async fn show(arguments: Show, report: &Report) -> Result<u8, Failure> {
    let redlock = observe_nodes(&arguments.inspected, Some(&arguments.resource)).await?;
    let (lock, current) = tokio::join!(
        redlock.inspect(&arguments.resource),
        periods::read(&redlock, &arguments.resource)
    );
    let (lock, current) = (lock.map_err(Failure::usage)?, current?);
    let forgetful = nodes::forgetful(&redlock);
    nodes::warn_of_forgetful(&forgetful, report);
    let mut document = holder::lock_document(&lock);
    document["periods"] = periods::document(&current);
    let mut text = text_with_periods(&lock, &periods::done(&current));
    let mut listed = Vec::new();
    if arguments.marks {
        listed = redlock.marks(&arguments.resource).await.map_err(Failure::usage)?;
        document["marks"] = marks::document(&listed);
        text += &marks::text(&listed);
    }
    out::print(report, || document, || text)?;
    require_known_format(&lock)?;
    require_all_listed(&listed)?;
    let knows = |node: &&NodeInspection| {
        node.key.is_ok() && forgetful.iter().all(|(forgetful, _)| *forgetful != node.node)
    };
    let is_known = lock.nodes.iter().filter(knows).count() >= quorum(lock.nodes.len());
    Ok(match lock.status {
        LockStatus::Held => exit::OK,
        LockStatus::Free | LockStatus::Partial if is_known => exit::OK,
        _ => exit::NO_QUORUM,
    })
}

/// Fails if a node's marks are unknown: a mark on that node alone can skip a run.
fn require_all_listed(listed: &[NodeMarks]) -> Result<(), Failure> {
    for NodeMarks { node, marks, .. } in listed {
        if let Err(fault) = marks {
            let what = format!("marks may be missing, because {node} has not listed its own: {fault}");
            return Err(Failure::new(exit::NO_QUORUM, what));
        }
    }
    Ok(())
}
