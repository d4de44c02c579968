//! Names a wrong password, a rejected certificate or a similar mistake that keeps a candidate from a quorum.
//!
//! `lead` keeps trying, because files and servers can be corrected while it runs. Unlike an outage, such a mistake does not end by
//! itself, so `--quiet` does not hide it.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use quorlock::Redlock;
use quorlock::cli::typed::abridged;
use quorlock::cli::{FaultExt, RedlockExt, rejection_advice};
use quorlock::inspecting::NodeStatus;
use quorlock::node::NodeState;
use tokio::sync::watch;

use crate::args::Nodes;
use crate::connect::credentials::FAILURE_IN_PUBLIC;
use crate::connect::hints;
use crate::connect::nodes::quorum;
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;
use crate::process::systemd::Obstacles;

const COMMAND_ADVICE: &str = "correct the command, or check the service that it asks";

/// The rejection that systemd's status shows, if any.
pub(super) struct Rejection {
    status: watch::Sender<Option<String>>,
    /// Whether the credentials come from a command. A password file has an obstacle of its own.
    has_command: bool,
}

impl Rejection {
    pub(super) fn new(nodes: &Nodes) -> Rejection {
        Rejection {
            status: watch::Sender::new(None),
            has_command: nodes.password_file.is_none() && nodes.credentials_command.is_some(),
        }
    }

    /// Adds the rejection to the obstacles of the password `files`. The end of one obstacle does not clear the other.
    pub(super) fn beside(&self, files: Obstacles) -> Obstacles {
        let state = (files.fuse(), None::<String>, self.status.subscribe());
        let changes = stream::unfold(state, |(mut files, mut of_files, mut rejection)| async move {
            tokio::select! {
                Some(next) = files.next() => of_files = next,
                Ok(()) = rejection.changed() => {}
                else => return None,
            }
            let obstacle = of_files.clone().or_else(|| rejection.borrow().clone());
            Some((obstacle, (files, of_files, rejection)))
        });
        changes.boxed()
    }

    /// Keeps the status current, and prints each cause once until a quorum is back.
    pub(super) async fn follow(&self, redlock: &Redlock, report: &Report) -> ! {
        let mut printed = HashSet::new();
        loop {
            let access = Access::of(&redlock.nodes(), self.has_command);
            match &access {
                Access::Quorum => {
                    printed.clear();
                    self.show(None);
                }
                Access::Outage => self.show(None),
                Access::Rejected {
                    node,
                    cause,
                    has_command_failed,
                } => {
                    let text = format!("cannot connect, but keeps trying: {node}: {cause}");
                    // The command's error may differ each time, by a timestamp or the ID of a request.
                    let kind = (!has_command_failed).then(|| cause.clone());
                    if printed.insert(kind) {
                        let weight = EventLevel::Warning;
                        let text = &hints::added_to_outage(text.clone(), report);
                        report.print(&Event::Log { weight, text });
                    }
                    // Every user of the machine can read the status, and the command's stderr may have secrets.
                    self.show(Some(if *has_command_failed {
                        format!(
                            "cannot connect, but keeps trying: {node}: no credentials: {FAILURE_IN_PUBLIC}"
                        )
                    } else {
                        text
                    }));
                }
            }
            redlock
                .wait_for_nodes(Duration::MAX, |nodes| {
                    Access::of(nodes, self.has_command) != access
                })
                .await;
        }
    }

    pub(super) fn show(&self, text: Option<String>) {
        if *self.status.borrow() != text {
            self.status.send_replace(text);
        }
    }
}

/// Whether this process can reach enough nodes.
#[derive(PartialEq, Eq)]
enum Access {
    /// A quorum is up, or still connecting.
    Quorum,
    Outage,
    /// Too many nodes are down, and at least this one because of a mistake.
    Rejected {
        node: String,
        cause: String,
        has_command_failed: bool,
    },
}

impl Access {
    fn of(nodes: &[NodeStatus], has_command: bool) -> Access {
        let down = Vec::from_iter(nodes.iter().filter_map(|node| match &node.state {
            NodeState::Down(fault) => Some((&node.name, fault)),
            _ => None,
        }));
        if nodes.len() - down.len() >= quorum(nodes.len()) {
            return Access::Quorum;
        }
        let rejected = down.into_iter().find_map(|(node, fault)| {
            let has_command_failed = has_command && fault.lacks_credentials();
            let advice = if has_command_failed {
                COMMAND_ADVICE
            } else {
                rejection_advice(fault)?
            };
            Some(Access::Rejected {
                node: node.to_string(),
                cause: abridged(&format!("{fault}; {advice}")),
                has_command_failed,
            })
        });
        rejected.unwrap_or(Access::Outage)
    }
}
