//! Tells whether an address that has led to a replica also leads to other servers, as a load balancer's does (R1).

use futures_util::future::FutureExt;

use crate::node::votes::Votes;
use crate::node::{Fault, Unfit};
use crate::request::Nodes;
use crate::sys::join::join_all;

/// Returns the votes with the real cause, if an address that has led to a replica leads to several servers.
pub(super) async fn several_servers(nodes: &Nodes, votes: &Votes) -> Option<Votes> {
    let mut checks = Vec::new();
    for (number, vote) in votes.iter().enumerate() {
        if vote.fault() == Some(&Fault::Unfit(Unfit::Replica)) {
            let check = nodes[number].admin().check_address();
            checks.push(check.map(move |checked| (number, checked)));
        }
    }
    let mut explained = None;
    for (number, checked) in join_all(checks).await {
        if let Err(several @ Fault::Unfit(_)) = checked {
            let votes = explained.get_or_insert_with(|| votes.clone());
            votes.replace_answer(number, Err(several));
        }
    }
    explained
}
