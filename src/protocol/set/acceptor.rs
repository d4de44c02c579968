//! The Paxos acceptor with which the nodes agree on their next view (N4, N5). See Lamport 2001, "Paxos Made Simple".
//!
//! A Redis server only stores this state. The proposer, a client, reads it, computes the next state with the functions
//! here, and writes that back with a compare-and-set.

use std::sync::Arc;

use super::agreed_view::AgreedView;
use crate::protocol::quorum::quorum;

/// A Paxos ballot number. The upper 64 bits are a counter, and the lower 64 bits a nonce that distinguishes proposers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ballot(u128);

impl Ballot {
    /// Returns a higher ballot for the proposer with this nonce.
    pub(crate) fn next(self, nonce: u64) -> Ballot {
        Ballot(((self.0 >> 64) + 1) << 64 | u128::from(nonce))
    }
}

/// One node's Paxos state for deciding the view that follows `view`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Acceptor {
    /// The latest decided view that is stored on this node. `None` if no change of the node set has reached the node.
    pub(crate) view: Option<Arc<AgreedView>>,
    /// The node rejects proposals with a lower ballot than this.
    pub(crate) promised: Ballot,
    /// The last proposal that the node has accepted, with its ballot.
    pub(crate) accepted: Option<(Ballot, Arc<AgreedView>)>,
}

impl Acceptor {
    /// Returns whether the node stores this view. A node that stores none is at version 0.
    pub(crate) fn stores(&self, view: &AgreedView) -> bool {
        self.view.as_ref().map(|stored| stored.id).unwrap_or_default() == view.id
    }

    /// Returns the state after storing an agreed view, which resets the Paxos promise and the accepted proposal. `None` unless
    /// `view` supersedes the stored view.
    pub(crate) fn install(&self, view: &Arc<AgreedView>) -> Option<Acceptor> {
        let is_newer = self
            .view
            .as_ref()
            .map_or(view.version() > 0, |stored| view.supersedes(stored));
        if !is_newer {
            return None;
        }
        Some(Acceptor {
            view: Some(view.clone()),
            ..Acceptor::default()
        })
    }

    /// Paxos phase 1: returns the state after promising `ballot` for the view that follows `view`. `None` if the node stores
    /// another view than `view`, or has promised a higher ballot.
    pub(crate) fn promise(&self, view: &AgreedView, ballot: Ballot) -> Option<Acceptor> {
        let may_promise = self.stores(view) && ballot >= self.promised;
        if !may_promise {
            return None;
        }
        Some(Acceptor {
            promised: ballot,
            ..self.clone()
        })
    }

    /// Paxos phase 2: returns the state after accepting `next` as the view that follows `view`. `None` if the node stores another
    /// view than `view`, or has promised a higher ballot.
    pub(crate) fn accept(
        &self,
        view: &AgreedView,
        ballot: Ballot,
        next: &Arc<AgreedView>,
    ) -> Option<Acceptor> {
        Some(Acceptor {
            accepted: Some((ballot, next.clone())),
            ..self.promise(view, ballot)?
        })
    }

    /// Serialises the state as lines that are appended to the value of the node's `#node` key. The current view must come last,
    /// because the Lua lock script reads the view's ID from the end of the value.
    pub(crate) fn encode(&self) -> String {
        let accepted = self
            .accepted
            .as_ref()
            .map(|(ballot, view)| format!("{} {}", ballot.0, view.encode()));
        let view = self.view.as_ref().map(|view| view.encode());
        format!(
            "\n{}\n{}\n{}",
            self.promised.0,
            accepted.unwrap_or_default(),
            view.unwrap_or_default()
        )
    }

    /// Parses the output of [`encode`](Self::encode). Empty text is the initial state. `None` for any other text.
    pub(crate) fn decode(text: &str) -> Option<Acceptor> {
        if text.is_empty() {
            return Some(Acceptor::default());
        }
        let ["", promised, accepted, view] = text.split('\n').collect::<Vec<_>>()[..] else {
            return None;
        };
        let acceptor = Acceptor {
            view: AgreedView::decode(view).map(Arc::new),
            promised: Ballot(promised.parse().ok()?),
            accepted: decode_proposal(accepted),
        };
        // Encoding the result again detects any part that was malformed and skipped above.
        (acceptor.encode() == text).then_some(acceptor)
    }
}

/// Parses an accepted Paxos proposal: a ballot and a view, separated by a space.
fn decode_proposal(text: &str) -> Option<(Ballot, Arc<AgreedView>)> {
    let (ballot, view) = text.split_once(' ')?;
    Some((Ballot(ballot.parse().ok()?), AgreedView::decode(view)?.into()))
}

/// Returns the proposal that may already have been decided, and that a proposer must therefore adopt: the one accepted
/// with the highest ballot.
///
/// Returns `None` if a quorum of the `members` nodes has accepted nothing. No proposal can have been decided then, so
/// an abandoned proposal need not be revived.
pub(crate) fn possibly_decided(acceptors: &[&Acceptor], members: usize) -> Option<Arc<AgreedView>> {
    let accepted = acceptors.iter().filter_map(|acceptor| acceptor.accepted.as_ref());
    let without_proposal = acceptors.len() - accepted.clone().count();
    if without_proposal >= quorum(members) {
        return None;
    }
    let (_, view) = accepted.max_by_key(|(ballot, _)| *ballot)?;
    Some(view.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::set::agreed_view::tests::{initial, joint};

    #[test]
    fn promise_holds_until_next_view() {
        let (view, one, other) = (initial("a"), Arc::new(joint("a", "b")), Arc::new(joint("a", "c")));
        let first = Ballot::default().next(u64::MAX);
        let second = first.next(0);
        let accepted = Acceptor::default().accept(&view, first, &one).unwrap();
        let promised = accepted.promise(&view, second).unwrap();
        assert_eq!(promised.accepted, accepted.accepted);
        assert_eq!(
            (
                promised.promise(&view, first),
                promised.accept(&view, first, &one)
            ),
            (None, None)
        );
        let later = promised.accept(&view, second, &other).unwrap();
        assert_eq!(
            possibly_decided(&[&accepted, &later, &promised], 3),
            Some(other.clone())
        );
        let new = Acceptor::default();
        assert_eq!(possibly_decided(&[&accepted, &new], 3), Some(one.clone()));
        assert_eq!(possibly_decided(&[&accepted, &new, &new], 3), None);
        let installed = later.install(&other).unwrap();
        assert_eq!(
            (installed.promise(&view, second), installed.install(&one)),
            (None, None)
        );
        assert_eq!(installed.promise(&other, first).unwrap().accepted, None);
        for state in [accepted, promised, installed] {
            assert_eq!(Acceptor::decode(&state.encode()), Some(state));
        }
    }
}
