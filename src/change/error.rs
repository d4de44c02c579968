//! Errors of a change.

use std::sync::Arc;
use std::time::Duration;

use crate::node::Fault;
use crate::node::votes::short;
use crate::options::ConfigError;
use crate::protocol::set::agreed_view::AgreedView;

/// A step of a change failed. Locks are safe in each case, and the step may be repeated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// The new list is empty, is too long, or has an address twice.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Too few nodes of the old list, or of the new one, took part.
    #[error("no quorum of [{}] takes part{}", list.join(", "), causes(faults))]
    NoQuorum {
        /// The addresses in that list.
        list: Vec<Arc<str>>,
        /// The nodes that did not take part, and why.
        faults: Vec<(Arc<str>, Fault)>,
    },
    /// A node that is to be added or pinned does not answer, or may not vote.
    #[error("{node} cannot be made a member: {fault}")]
    Unavailable {
        /// Its address.
        node: Arc<str>,
        /// The reason.
        fault: Fault,
    },
    /// A node that is to be added has been a member of another set.
    #[error(
        "{node} has been a member of another set, which is {view}: if that set no longer needs it, empty it"
    )]
    OtherSet {
        /// Its address.
        node: Arc<str>,
        /// The view that it stores.
        view: Arc<AgreedView>,
    },
    /// Clients use a node under another list of addresses than the members'.
    #[error(
        "clients use {node} with another list of addresses, [{}]: make the change from that list, or stop these clients and wait \
         for a guard window",
        list.join(", ")
    )]
    OtherList {
        /// The node's address.
        node: Arc<str>,
        /// The clients' list.
        list: Vec<Arc<str>>,
    },
    /// Another change is under way, or was decided in place of this one.
    #[error("another change came first: the set of nodes is {0}")]
    OtherChange(Arc<AgreedView>),
    /// Other proposers kept outbidding this one.
    #[error("other processes are changing the set at the same time: stop them, and try again")]
    Outbid,
    /// A node has a counter or a mark that this version cannot carry over, or may not replace.
    #[error("the change was not finished, because of {node}: {fault}")]
    UnknownFormat {
        /// Its address.
        node: Arc<str>,
        /// A [`Fault::UnknownFormat`].
        fault: Fault,
    },
    /// A node answers, but its marks cannot be read. A forced step does not go on without them.
    #[error(
        "the marks of {node} cannot be copied: {fault}; mend that, or stop the node to go on without them"
    )]
    MarksUnread {
        /// Its address.
        node: Arc<str>,
        /// The reason.
        fault: Fault,
    },
    /// Fencing tokens are ahead of the new nodes' clocks, so a counter that expires there could repeat a token.
    #[error("fencing tokens are {} ahead of the new nodes' clocks: correct the clocks, or finish that much later", short(*by))]
    ClocksBehind {
        /// How far the tokens are ahead.
        by: Duration,
    },
}

impl ChangeError {
    /// Returns whether the same step may succeed in a moment.
    pub(super) fn is_transient(&self) -> bool {
        matches!(
            self,
            ChangeError::NoQuorum { .. }
                | ChangeError::Unavailable { .. }
                | ChangeError::MarksUnread { .. }
                | ChangeError::Outbid
        )
    }
}

fn causes(faults: &[(Arc<str>, Fault)]) -> String {
    faults
        .iter()
        .map(|(node, fault)| format!("; {node}: {fault}"))
        .collect()
}
