//! `quorlock show`: shows who holds a lock, and what each node has of it.

use quorlock::{LockStatus, NodeInspection};

use crate::args::Show;
use crate::connect::nodes::{self, observe_nodes, quorum};
use crate::exit::{self, Failure};
use crate::output::report::Report;
use crate::output::{holder, out};
use crate::survey::lock_text::{require_known_format, text};

pub(crate) async fn show(arguments: Show, report: &Report) -> Result<u8, Failure> {
    let redlock = observe_nodes(&arguments.inspected, Some(&arguments.resource)).await?;
    let lock = redlock
        .inspect(&arguments.resource)
        .await
        .map_err(Failure::usage)?;
    let forgetful = nodes::forgetful(&redlock);
    nodes::warn_of_forgetful(&forgetful, report);
    out::print(report, || holder::lock_document(&lock), || text(&lock))?;
    require_known_format(&lock)?;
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
