//! A node's part in deciding the next view: an acceptor of Paxos (N4, N5; Lamport 2001, "Paxos Made Simple").
//!
//! The node only stores this state. A proposer reads it, computes the next state, and writes that if the node's is unchanged.

use std::sync::Arc;

use super::agreed_view::AgreedView;
use crate::protocol::quorum::quorum;

/// The number of a proposal: a count in the upper half, and a nonce that keeps proposers apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ballot(u128);

impl Ballot {
    pub(crate) fn next(self, nonce: u64) -> Ballot {
        Ballot(((self.0 >> 64) + 1) << 64 | u128::from(nonce))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Acceptor {
    /// The installed view. `None` if the node knows of no change.
    pub(crate) view: Option<Arc<AgreedView>>,
    pub(crate) promised: Ballot,
    pub(crate) accepted: Option<(Ballot, Arc<AgreedView>)>,
}

impl Acceptor {
    pub(crate) fn stores(&self, view: &AgreedView) -> bool {
        self.view.as_ref().map(|stored| stored.id).unwrap_or_default() == view.id
    }

    /// Returns the state with a decided view installed. `None` unless it supersedes the stored one.
    pub(crate) fn install(&self, view: &Arc<AgreedView>) -> Option<Acceptor> {
        let is_news = self
            .view
            .as_ref()
            .map_or(view.version() > 0, |stored| view.supersedes(stored));
        is_news.then(|| Acceptor {
            view: Some(view.clone()),
            ..Acceptor::default()
        })
    }

    /// Returns the state after a promise about the successor of `view`. `None` if the node refuses.
    pub(crate) fn promise(&self, view: &AgreedView, ballot: Ballot) -> Option<Acceptor> {
        (self.stores(view) && ballot >= self.promised).then(|| Acceptor {
            promised: ballot,
            ..self.clone()
        })
    }

    /// Returns the state with `next` accepted as the successor of `view`. `None` if the node refuses.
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

    /// Returns the lines that follow the node's record. The installed view is last, where the lock script looks for it.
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

    /// Reads what [`encode`](Self::encode) writes, or the empty text of a new record. `None` for any other text.
    pub(crate) fn decode(text: &str) -> Option<Acceptor> {
        if text.is_empty() {
            return Some(Acceptor::default());
        }
        let ["", promised, accepted, view] = text.split('\n').collect::<Vec<_>>()[..] else {
            return None;
        };
        let proposal = |(ballot, view): (&str, &str)| {
            Some((Ballot(ballot.parse().ok()?), AgreedView::decode(view)?.into()))
        };
        let acceptor = Acceptor {
            view: AgreedView::decode(view).map(Arc::new),
            promised: Ballot(promised.parse().ok()?),
            accepted: accepted.split_once(' ').and_then(proposal),
        };
        (acceptor.encode() == text).then_some(acceptor)
    }
}

/// Returns the view that may be decided, and that a proposer must therefore adopt: the one accepted with the largest ballot. `None` if
/// a quorum of the `members` has accepted nothing, so that an abandoned proposal does not come back needlessly.
pub(crate) fn possibly_decided(acceptors: &[&Acceptor], members: usize) -> Option<Arc<AgreedView>> {
    let accepted = acceptors.iter().filter_map(|acceptor| acceptor.accepted.as_ref());
    let is_possible = acceptors.len() - accepted.clone().count() < quorum(members);
    let (_, view) = accepted.max_by_key(|(ballot, _)| *ballot)?;
    is_possible.then(|| view.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::set::agreed_view::tests::{initial, joint};

    #[test]
    fn an_acceptor_keeps_its_promises_until_the_next_view() {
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
