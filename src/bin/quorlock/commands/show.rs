//! `quorlock show`: shows who holds a lock, and what each node has of it.

use quorlock::{LockStatus, NodeInspection, NodeMarks};

use crate::args::Show;
use crate::connect::nodes::{self, observe_nodes, quorum};
use crate::exit::{self, Failure};
use crate::output::report::Report;
use crate::output::{holder, out};
use crate::survey::lock_text::{require_known_format, text};
use crate::survey::marks;

pub(crate) async fn show(arguments: Show, report: &Report) -> Result<u8, Failure> {
    let redlock = observe_nodes(&arguments.inspected, Some(&arguments.resource)).await?;
    let lock = redlock
        .inspect(&arguments.resource)
        .await
        .map_err(Failure::usage)?;
    let forgetful = nodes::forgetful(&redlock);
    nodes::warn_of_forgetful(&forgetful, report);
    let (mut document, mut text) = (holder::lock_document(&lock), text(&lock));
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
