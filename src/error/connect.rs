//! The error of connecting to the nodes.

use std::sync::Arc;
use std::time::Duration;

use crate::node::votes::{Votes, short};
use crate::node::{Fault, ListConflict};
use crate::options::ConfigError;
use crate::sys::runtime::Unfit;

/// [`Redlock::connect`](crate::Redlock::connect) failed. No lock was taken.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// A setting, a URL or the list of nodes is invalid. Nothing was sent.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A reachable server cannot be used as a node. For example, it is a replica and there is no quorum without it, it
    /// belongs to a cluster, or it is listed twice under different addresses.
    #[error("some nodes may not vote on locks; fix these servers, or correct the list of nodes: {}", describe_unfit_nodes(.0))]
    Misconfigured(Votes),
    /// Fewer than a quorum of nodes could be connected in time. `connect` fails before its timeout if wrong passwords,
    /// permissions or TLS settings make a quorum impossible.
    #[error("no quorum of nodes came up within {}: {}", short(*.waited), describe_missing_quorum(.votes))]
    NoQuorum {
        /// How long `connect` waited.
        waited: Duration,
        /// The fault of each node that is not up. A node whose `answer` is `None` is up.
        votes: Votes,
    },
    /// Other clients use some of these nodes with a different list of nodes, and still did when the connect timeout
    /// ended.
    #[error(transparent)]
    OtherNodes(Arc<ListConflict>),
    /// Not called within a tokio runtime.
    #[error(
        "there is no tokio runtime to run connections on: call connect from within a tokio runtime, or use \
         quorlock::blocking (feature `blocking`)"
    )]
    NoRuntime,
    /// The tokio runtime was built without a part that connections need.
    #[error(
        "the tokio runtime was built without {needs}, but connections and leases need both timers and I/O: build it \
         with .enable_all()"
    )]
    IncompleteRuntime {
        /// The missing method of its builder: `enable_time` or `enable_io`.
        needs: &'static str,
    },
    /// The blocking client could not start its thread, or that thread's runtime.
    #[error(
        "the blocking client could not start its background thread or runtime: raise the process's limits on threads \
         and open files"
    )]
    NoThread,
}

impl From<Unfit> for ConnectError {
    fn from(unfit: Unfit) -> ConnectError {
        match unfit {
            Unfit::Missing => ConnectError::NoRuntime,
            Unfit::BuiltWithout(needs) => ConnectError::IncompleteRuntime { needs },
        }
    }
}

/// Describes how many nodes are up, and why the others are not.
fn describe_missing_quorum(votes: &Votes) -> String {
    let up = votes.outstanding();
    let mut text = format!(
        "{up} of {} nodes up, {} needed",
        votes.iter().count(),
        votes.quorum()
    );
    // Group the nodes by fault, so that a common fault is printed only once.
    let mut reasons: Vec<(String, Vec<&str>)> = Vec::new();
    for vote in votes.iter() {
        let Some(Err(fault)) = &vote.answer else { continue };
        let reason = fault.to_string();
        match reasons.iter_mut().find(|(other, _)| *other == reason) {
            Some((_, nodes)) => nodes.push(&vote.node),
            None => reasons.push((reason, vec![&vote.node])),
        }
    }
    for (reason, nodes) in reasons {
        text.push_str(&format!("; {}: {reason}", nodes.join(", ")));
    }
    text
}

fn describe_unfit_nodes(votes: &Votes) -> String {
    let reasons: Vec<String> = votes
        .iter()
        .filter_map(|vote| match &vote.answer {
            Some(Err(Fault::Unfit(unfit))) => Some(format!("{}: {unfit}", vote.node)),
            _ => None,
        })
        .collect();
    reasons.join("; ")
}
