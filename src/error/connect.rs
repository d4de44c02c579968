//! The error of connecting to the nodes.

use std::sync::Arc;
use std::time::Duration;

use crate::node::votes::{Votes, after_verdict, once_each, short};
use crate::node::{self, Fault, ListConflict};
use crate::options::ConfigError;
use crate::sys::runtime::RuntimeError;

/// [`Redlock::connect`](crate::Redlock::connect) failed. No lock was taken.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// A setting, a URL or the list of nodes is invalid. Nothing was sent.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A reachable server cannot be used as a node. For example, it is a replica and there is no quorum without it, it
    /// belongs to a cluster, or it is listed twice under different addresses.
    #[error("{}; {}", describe_unfit_nodes(.0), advice_on_unfit_nodes(.0))]
    Misconfigured(Votes),
    /// Fewer than a quorum of nodes could be connected in time. `connect` fails before its timeout if wrong passwords,
    /// permissions or TLS settings make a quorum impossible.
    #[error("{}", describe_no_quorum(*.waited, .votes))]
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
        "there is no tokio runtime to run connections on: call connect from within a tokio runtime, set \
         own_thread(true) on the builder, or use quorlock::blocking (feature `blocking`)"
    )]
    NoRuntime,
    /// The tokio runtime was built without a part that connections need.
    #[error(
        "the tokio runtime was built without {needs}, but connections and leases need both timers and I/O: build it \
         with .enable_all(), or set own_thread(true) on the builder"
    )]
    IncompleteRuntime {
        /// The missing method of its builder: `enable_time` or `enable_io`.
        needs: &'static str,
    },
    /// The client could not start its own thread, or that thread's runtime.
    #[error(
        "the client could not start its background thread or runtime: raise the process's limits on threads \
         and open files"
    )]
    NoThread,
}

impl From<RuntimeError> for ConnectError {
    fn from(error: RuntimeError) -> ConnectError {
        match error {
            RuntimeError::NoThread => ConnectError::NoThread,
            RuntimeError::Missing => ConnectError::NoRuntime,
            RuntimeError::BuiltWithout(needs) => ConnectError::IncompleteRuntime { needs },
        }
    }
}

fn describe_no_quorum(waited: Duration, votes: &Votes) -> String {
    let is_refusal = |fault: &Fault| matches!(fault, Fault::Auth { .. });
    if !votes.have_quorum_without(is_refusal) {
        // `connect` gives up at once then, so the other nodes may not have had their time.
        let refusals = after_verdict(votes.named_faults().filter(|(_, fault)| is_refusal(fault)));
        return format!("the nodes refused the login{refusals}. Check the user name and the password");
    }
    format!(
        "no quorum of nodes came up within {} ({} of {} connected, {} needed){}",
        short(waited),
        votes.outstanding(),
        votes.iter().count(),
        votes.quorum(),
        after_verdict(votes.named_faults())
    )
}

fn describe_unfit_nodes(votes: &Votes) -> String {
    once_each(votes.iter().filter_map(|vote| match &vote.answer {
        Some(Err(Fault::Unfit(unfit))) => Some((&*vote.node, unfit)),
        _ => None,
    }))
}

fn advice_on_unfit_nodes(votes: &Votes) -> &'static str {
    let is_unsupported = |fault: &Fault| {
        matches!(
            fault,
            Fault::Unfit(node::Unfit::NoRunId { .. } | node::Unfit::Unsupported { .. })
        )
    };
    if votes.iter().filter_map(|vote| vote.fault()).any(is_unsupported) {
        return "use Redis or Valkey servers instead, or a service that runs them";
    }
    "so some nodes may not vote on locks: fix these servers, or correct the list of nodes. A corrected list may have to wait for one \
     guard window"
}
