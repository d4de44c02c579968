//! Two clients on three nodes whose counters differ. Each makes one attempt, and its entries may vanish at any moment. A bystander of
//! the same group counts once on each node.

use super::server::{Ask, Edit, Servers};
use super::{WRITER, exclude, search};
use crate::protocol::fencing::{Certification, CertifyStep};
use crate::protocol::quorum::Lists;
use crate::protocol::token::FencingToken;

const BYSTANDER: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Complete,
    /// The largest counter of the first quorum is issued at once.
    NoCertification,
    /// A late grant above the token certifies it, as a raise does.
    AnyGrantCounts,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Client {
    Idle,
    Asking {
        certification: Certification,
        asked: [bool; 3],
        /// The token that nodes are raised to.
        target: Option<FencingToken>,
        /// The token of a lease that was won before this attempt began, or zero.
        earlier: u64,
    },
    Won(u64),
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct World {
    clients: [Client; 2],
    nodes: [u16; 3],
    /// Where the bystander has counted.
    passed: [bool; 3],
}

pub(super) fn check([one, other]: [&'static str; 2], edit: Edit, rule: Rule) -> Result<usize, &'static str> {
    let bystander = if one == "r" || one == WRITER { "r" } else { "1/2" };
    let mut servers = Servers::new(&[one, other, bystander], edit);
    let first = World {
        clients: [Client::Idle, Client::Idle],
        nodes: [1, 1, 3].map(|counter| servers.empty(counter)),
        passed: [false; 3],
    };
    search(first, |world, next| {
        if matches!(world.clients, [Client::Won(a), Client::Won(b)] if a == b && exclude(one, other)) {
            return Err("leases that exclude each other have the same token");
        }
        for node in 0..3 {
            for client in 0..=BYSTANDER {
                let mut after = world.clone();
                if client == BYSTANDER && !std::mem::replace(&mut after.passed[node], true) {
                    after.nodes[node] = servers.ask(after.nodes[node], 0, client, Ask::Count).0;
                }
                after.nodes[node] = servers.ask(after.nodes[node], 0, client, Ask::Release).0;
                next.push(after);
            }
            for client in 0..2 {
                next.extend(request(world, &mut servers, node, client, rule)?);
            }
        }
        for client in (0..2).filter(|client| world.clients[*client] == Client::Idle) {
            let mut after = world.clone();
            after.clients[client] = Client::Asking {
                certification: Certification::new(Lists::single(3)),
                asked: [false; 3],
                target: None,
                earlier: match world.clients[1 - client] {
                    Client::Won(token) => token,
                    _ => 0,
                },
            };
            next.push(after);
        }
        Ok(())
    })
}

/// Returns the world after a node has answered the client's acquire or its raise. `None` if there is neither.
fn request(
    world: &World,
    servers: &mut Servers,
    node: usize,
    client: usize,
    rule: Rule,
) -> Result<Option<World>, &'static str> {
    let mut after = world.clone();
    let Client::Asking {
        certification,
        asked,
        target,
        earlier,
    } = &mut after.clients[client]
    else {
        return Ok(None);
    };
    let ask = match (std::mem::replace(&mut asked[node], true), *target) {
        (false, _) => Ask::Count,
        (true, Some(to)) if certification.behind(to).any(|behind| behind == node) => {
            Ask::Raise(to.get() as u8)
        }
        _ => return Ok(None),
    };
    let (state, answer) = servers.ask(after.nodes[node], 0, client, ask);
    after.nodes[node] = state;
    match answer.and_then(|counter| FencingToken::new(counter.into())) {
        Some(counter) if rule == Rule::AnyGrantCounts => {
            certification.counted(node, counter.min(target.unwrap_or(counter)))
        }
        Some(counter) => certification.counted(node, counter),
        None => certification.exclude(node),
    }
    match certification.rule() {
        CertifyStep::Raise(token) if rule != Rule::NoCertification => *target = Some(token),
        CertifyStep::Issue(token) | CertifyStep::Raise(token) if token.get() <= *earlier => {
            return Err("a token is not above that of an earlier lease");
        }
        CertifyStep::Issue(token) | CertifyStep::Raise(token) => {
            after.clients[client] = Client::Won(token.get())
        }
        CertifyStep::Wait | CertifyStep::Never => {}
    }
    Ok(Some(after))
}
