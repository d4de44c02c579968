//! Tells whether an address that has led to a replica also leads to other servers, as a load balancer's does (R1).

use std::time::Duration;

use futures_util::future::FutureExt;
use tokio::time::Instant;

use crate::node::votes::Votes;
use crate::node::{Fault, Unfit};
use crate::protocol::timeouts::MAX_WAIT_FOR_ONE_SERVER;
use crate::request::Nodes;
use crate::sys::join::join_all;
use crate::sys::runtime::Runtime;
use crate::sys::timer::sleep_until;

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

/// As [`several_servers`], but looks again within `limit`, because an address that is just moving leads to two servers, too.
pub(super) async fn several_servers_twice(
    nodes: &Nodes,
    votes: &Votes,
    limit: Duration,
    runtime: &Runtime,
) -> Option<Votes> {
    let second_look = Instant::now() + limit.min(MAX_WAIT_FOR_ONE_SERVER);
    several_servers(nodes, votes).await?;
    sleep_until(runtime, second_look).await;
    several_servers(nodes, votes).await
}
