//! The possible steps, and their names in a trace.

use crate::identity::state::Set;
use std::fmt;

/// The first number is the client's, or else the address.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Grant(usize, Set),
    Confirm(usize, Set),
    Release(usize),
    Beat(usize),
    Visit(usize, usize),
    Exit(usize),
    Cut(usize, usize),
    Mend(usize, usize),
    Tick,
    Lose(usize),
    Move(usize),
    LeadBack(usize),
    Restart(usize),
    Evict(usize),
    ComeUp(usize),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let who = |client: usize| ['A', 'B'][client];
        let list = |servers: Set| Vec::from_iter(servers.iter());
        match *self {
            Step::Grant(client, servers) => write!(f, "{:?} grant {}", list(servers), who(client)),
            Step::Confirm(client, servers) => {
                write!(f, "{:?} confirm {}'s renewal", list(servers), who(client))
            }
            Step::Release(client) => write!(f, "{} releases", who(client)),
            Step::Beat(client) => write!(f, "{} looks", who(client)),
            Step::Visit(client, address) => write!(f, "{}'s look reaches address {address}", who(client)),
            Step::Exit(client) => write!(f, "{}'s process ends, a new one begins", who(client)),
            Step::Cut(client, address) => write!(f, "{} is cut from address {address}", who(client)),
            Step::Mend(client, address) => write!(f, "{} reaches address {address} again", who(client)),
            Step::Tick => write!(f, "tick"),
            Step::Lose(address) => write!(f, "address {address} is emptied"),
            Step::Move(address) => write!(f, "address {address} moves to another server"),
            Step::LeadBack(address) => write!(f, "address {address} leads back"),
            Step::Restart(address) => write!(f, "address {address} restarts from an image"),
            Step::Evict(address) => write!(f, "address {address} evicts"),
            Step::ComeUp(address) => write!(f, "address {address} comes up"),
        }
    }
}
