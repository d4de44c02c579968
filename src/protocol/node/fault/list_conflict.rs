//! The error for two clients that use different lists of nodes, and so could both acquire the same lock (M4).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::wait::seconds;
use crate::protocol::set::agreed_view::AgreedView;

/// Clients recognise a server under another address only by its incarnation, which changes when the server loses its data (M1).
const SPELLING_ADVICE: &str = ". If both lists name the same servers by different addresses, a server that has restarted without its \
    data can cause this conflict: give all clients the same addresses";

/// Two clients use overlapping but different lists of nodes. Each could reach a quorum of its own list for the same
/// lock, so the client that came later acquires no locks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct ListConflict {
    /// The addresses of this client's nodes.
    pub ours: Vec<Arc<str>>,
    /// The addresses of the other client's nodes.
    pub theirs: Vec<Arc<str>>,
    /// The client that used the other list last: executable, host, process id.
    pub user: Arc<str>,
    /// The time until the nodes forget the other list, unless a client registers it again.
    pub remaining: Duration,
    /// The node set that the nodes have agreed on in a [change](crate::change), if it has nodes that this client is not
    /// configured with. `user` is then empty, and `remaining` is zero. `None` if the other list is just another
    /// client's configuration.
    pub agreed: Option<Arc<AgreedView>>,
    /// For this client and for the other: the addresses at which it has found servers that the other list lacks.
    pub(crate) unshared: [Vec<Arc<str>>; 2],
}

impl ListConflict {
    pub(crate) fn with_agreed(ours: &[Arc<str>], view: &Arc<AgreedView>) -> Arc<ListConflict> {
        Arc::new(ListConflict {
            ours: ours.to_vec(),
            theirs: view.addresses(),
            user: "".into(),
            remaining: Duration::ZERO,
            agreed: Some(view.clone()),
            unshared: Default::default(),
        })
    }

    /// Returns whether the node set is being changed to nodes that this client is configured with, so that the conflict
    /// will end by itself.
    pub(crate) fn ends_with_change(&self) -> bool {
        let target = self.agreed.as_ref().and_then(|view| view.target());
        target.is_some_and(|target| target.iter().all(|address| self.ours.contains(address)))
    }

    /// Returns whether the two lists may name the same servers by different addresses.
    fn may_differ_in_spelling(&self) -> bool {
        self.ours.len() == self.theirs.len() && self.ours.iter().any(|address| !self.theirs.contains(address))
    }

    /// Says how the lists differ: by their lengths, by their addresses, or else by the servers behind them.
    fn difference(&self) -> String {
        let only_in = |list: &[Arc<str>], other: &[Arc<str>]| -> Vec<Arc<str>> {
            list.iter()
                .filter(|address| !other.contains(address))
                .cloned()
                .collect()
        };
        let describe = |verb: &str, [ours, theirs]: &[Vec<Arc<str>>; 2]| {
            let sides = [("this client's", ours), ("the other", theirs)].into_iter();
            let sides = sides.filter(|(_, addresses)| !addresses.is_empty());
            let clauses =
                sides.map(|(whose, addresses)| format!("only {whose} list {verb} {}", addresses.join(", ")));
            clauses.collect::<Vec<_>>().join("; ")
        };
        let addresses = [
            only_in(&self.ours, &self.theirs),
            only_in(&self.theirs, &self.ours),
        ];
        if self.agreed.is_none() && self.ours.len() != self.theirs.len() {
            let (ours, theirs) = (self.ours.len(), self.theirs.len());
            return format!("their lengths, {ours} and {theirs}");
        }
        if addresses.iter().any(|addresses| !addresses.is_empty()) {
            return describe("has", &addresses);
        }
        format!(
            "the addresses are the same, but lead the clients to different servers, so check their DNS: {}",
            describe("has the server that it found at", &self.unshared)
        )
    }
}

impl fmt::Display for ListConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "this client's list of nodes is [{}], but ",
            self.ours.join(", ")
        )?;
        match &self.agreed {
            Some(view) if self.ends_with_change() => {
                write!(
                    f,
                    "the set is still {view}. Wait until that change is finished; `quorlock members` shows its progress"
                )
            }
            Some(view) => write!(
                f,
                "the set is now {view}. The difference: {}. If this client's servers were started from another set's snapshots, \
                 following would take that set's locks: see 'Clone or restore servers' in the manual. Otherwise the set has changed. \
                 Configure this client with these nodes, or let it follow changes (follow_changes, --follow-changes)",
                self.difference()
            ),
            None => write!(
                f,
                "another list of nodes is in use: [{}], last by {}. The difference: {}. With two different lists, two clients could hold the same \
             lock. Stop all clients of one of the lists, and try again in {}; `quorlock members` shows which client uses \
             which list{}",
                self.theirs.join(", "),
                self.user,
                self.difference(),
                seconds(self.remaining),
                if self.may_differ_in_spelling() {
                    SPELLING_ADVICE
                } else {
                    ""
                }
            ),
        }
    }
}
