//! The running clients that get no locks after a change of the node set, because they may not connect to its new nodes.

use std::sync::Arc;

use crate::args::Members;
use crate::connect::nodes;
use crate::exit::Failure;
use crate::output::report::escape_control_characters;

/// A message names at most so many clients. The JSON has them all.
const MAX_NAMED: usize = 10;

#[derive(Default)]
pub(super) struct Stranded {
    /// The executable, host and process ID of each client.
    pub(super) clients: Vec<Arc<str>>,
    /// The new node list. Empty unless the change adds a node.
    target: Vec<Arc<str>>,
}

impl Stranded {
    /// Reads the clients' registrations, if a change from `members` to `target` adds a node.
    pub(super) async fn find(
        members: &[Arc<str>],
        target: Option<Vec<Arc<str>>>,
        arguments: &Members,
    ) -> Result<Stranded, Failure> {
        let Some(target) = target.filter(|target| target.iter().any(|node| !members.contains(node))) else {
            return Ok(Stranded::default());
        };
        let registrations = nodes::builder_for(&arguments.existing)?.registrations().await;
        Ok(Stranded {
            clients: registrations.map_err(Failure::usage)?.stranded_by(&target),
            target,
        })
    }

    /// Returns the plan's warning, if there are such clients.
    pub(super) fn warning(&self) -> Option<String> {
        let clients = self.names()?;
        Some(format!(
            "these clients will get no locks after the change: {clients}. First restart them with --follow-changes, or \
             follow_changes(true)"
        ))
    }

    /// Returns what the operator must do about such clients, once the command has ended with this `outcome`.
    pub(super) fn advice(&self, outcome: &str) -> Option<String> {
        let (clients, target) = (self.names()?, self.target.join(", "));
        match outcome {
            "begun" => Some(format!(
                "before `quorlock members finish`, restart these clients with the old and the new nodes: {clients}"
            )),
            "finished" => Some(format!(
                "these clients get no locks unless they follow changes: {clients}. Restart them with one URL for each of {target}"
            )),
            _ => None,
        }
    }

    fn names(&self) -> Option<String> {
        if self.clients.is_empty() {
            return None;
        }
        let (named, others) = self.clients.split_at(self.clients.len().min(MAX_NAMED));
        let mut names = escape_control_characters(&named.join(", "));
        if !others.is_empty() {
            names += &format!(", and {} more, which `quorlock members` lists", others.len());
        }
        Some(names)
    }
}
