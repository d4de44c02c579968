//! Runs the library's own decisions on the model's small values.
//!
//! The library's views are too large for millions of states. So each decision converts its arguments, and remembers its result.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

use crate::protocol::set::acceptor::{self, Acceptor};
use crate::protocol::set::agreed_view::{AgreedView, List, Member};
use crate::reconfiguration::state::{Ballot, Stored};
use crate::reconfiguration::view::{Nodes, View};

/// Evaluates the body once for each key.
macro_rules! remembered {
    ($key:expr, $types:ty => $result:ty, $body:expr) => {{
        thread_local! {
            static RESULTS: RefCell<HashMap<$types, $result>> = RefCell::default();
        }
        RESULTS.with_borrow_mut(|results| *results.entry($key).or_insert_with(|| $body))
    }};
}

/// Returns whether the votes win a round under the view (N3).
pub(crate) fn is_quorum(votes: Nodes, view: View) -> bool {
    remembered!((votes, view), (Nodes, View) => bool, {
        let (voters, lists) = agreed(view).voters();
        lists.have_quorum(|voter| votes.contains(number(&voters[voter])))
    })
}

pub(crate) fn promise(node: Stored, base: View, ballot: Ballot) -> Option<Stored> {
    remembered!((node, base, ballot), (Stored, View, Ballot) => Option<Stored>, {
        acceptor(node).promise(&agreed(base), numbered(ballot)).map(small_acceptor)
    })
}

pub(crate) fn accept(node: Stored, base: View, ballot: Ballot, next: View) -> Option<Stored> {
    remembered!((node, base, ballot, next), (Stored, View, Ballot, View) => Option<Stored>, {
        acceptor(node).accept(&agreed(base), numbered(ballot), &agreed(next)).map(small_acceptor)
    })
}

pub(crate) fn install(node: Stored, view: View) -> Option<Stored> {
    remembered!((node, view), (Stored, View) => Option<Stored>, {
        acceptor(node).install(&agreed(view)).map(small_acceptor)
    })
}

/// Returns the view that a proposer must adopt if some of the `members` have accepted these (N4).
pub(crate) fn possibly_decided(
    answers: impl Iterator<Item = (Ballot, View)>,
    members: Nodes,
) -> Option<View> {
    let answer = |accepted| {
        acceptor(Stored {
            accepted: Some(accepted),
            ..Stored::default()
        })
    };
    let acceptors = Vec::from_iter(answers.map(answer));
    acceptor::possibly_decided(&Vec::from_iter(&acceptors), members.iter().count())
        .map(|view| small_view(&view))
}

fn agreed(view: View) -> Arc<AgreedView> {
    let list = |nodes: Nodes| AgreedView::initial(nodes.iter().map(|node| node.to_string().into())).members;
    // Different views get different nonces.
    let nonce = [
        view.members.bits(),
        view.target.map_or(0, Nodes::bits),
        view.floor,
    ];
    let nonce = nonce
        .into_iter()
        .fold(0, |nonce, part| nonce << 8 | u64::from(part));
    let next = |before: AgreedView, _| {
        before.next(
            list(view.members),
            view.target.map(list),
            view.floor.into(),
            nonce,
        )
    };
    (0..view.version)
        .fold(AgreedView::initial(["origin".into()].into_iter()), next)
        .into()
}

fn numbered(ballot: Ballot) -> acceptor::Ballot {
    acceptor::Ballot::default().next(ballot.into())
}

fn acceptor(node: Stored) -> Acceptor {
    Acceptor {
        view: (node.view.version > 0).then(|| agreed(node.view)),
        promised: node.promised.map(numbered).unwrap_or_default(),
        accepted: node
            .accepted
            .map(|(ballot, view)| (numbered(ballot), agreed(view))),
    }
}

fn number(member: &Member) -> usize {
    member.address.parse().unwrap()
}

fn small_view(view: &AgreedView) -> View {
    let nodes = |list: &List| list.nodes.iter().map(number).collect();
    View {
        version: view.version().try_into().unwrap(),
        members: nodes(&view.members),
        target: view.target.as_ref().map(nodes),
        floor: view.floor.try_into().unwrap(),
    }
}

fn small_acceptor(acceptor: Acceptor) -> Stored {
    let small = |ballot| (0..Ballot::MAX).find(|small| numbered(*small) == ballot);
    Stored {
        view: acceptor.view.as_deref().map(small_view).unwrap_or_default(),
        promised: small(acceptor.promised),
        accepted: acceptor
            .accepted
            .map(|(ballot, view)| (small(ballot).unwrap(), small_view(&view))),
    }
}
