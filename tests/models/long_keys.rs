//! Checks the rule for a TTL above the guard window (E11) in every interleaving, and that weaker rules fail.
//!
//! Client 0 asks for a long TTL, and client 1 for the window. A request reaches a quorum of three nodes or all of them.
//! A client that takes no step has crashed or is cut off. Time passes in ticks, and clients notice a restart at once,
//! because `identity/` covers the heartbeats.

use crate::search::search;

/// The guard window, in ticks.
const WINDOW: u8 = 2;
/// The TTL that each client asks for.
const TTLS: [u8; 2] = [WINDOW + 2, WINDOW];
const QUORUMS: [&[usize]; 4] = [&[0, 1], &[0, 2], &[1, 2], &[0, 1, 2]];
const TWO_LEASES: &str = "two leases are valid";
const EARLY_RIVAL: &str = "a rival enters within the requested TTL, although no node has lost data";
const NEEDLESS_KEY: &str = "a caller that has never had the lock leaves a long key";

#[derive(Clone, Copy, PartialEq)]
enum Rules {
    Complete,
    LeaseGetsRequestedTtl,
    KeysGetLeaseTtl,
    RenewalsSendLeaseTtl,
    LossDeletesKeys,
    PartsGetKeyTtl,
    PartsAreNotLengthened,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Node {
    /// The lock's owner, and the ticks until the key expires.
    key: Option<(usize, u8)>,
    /// The ticks that are left of the restart guard.
    guard: u8,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Client {
    /// The ticks for which the lease is still valid.
    lease: u8,
    /// The ticks for which the client may still expect its keys to exclude others, as with any Redlock client.
    expects: u8,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    nodes: [Node; 3],
    clients: [Client; 2],
    /// Whether a call of client 0 has ever returned the lock.
    has_returned: bool,
}

impl Node {
    fn has_key_of(self, client: usize) -> bool {
        self.key.is_some_and(|(owner, _)| owner == client)
    }
}

impl State {
    fn tick(mut self, rules: Rules) -> State {
        for node in &mut self.nodes {
            node.guard = node.guard.saturating_sub(1);
            node.key = node
                .key
                .filter(|(_, left)| *left > 1)
                .map(|(owner, left)| (owner, left - 1));
        }
        for client in 0..2 {
            let Client { lease, expects } = self.clients[client];
            if lease == 1 && rules == Rules::LossDeletesKeys {
                self.delete_keys(client, &[0, 1, 2]);
            }
            self.clients[client] = Client {
                lease: lease.saturating_sub(1),
                expects: expects.saturating_sub(1),
            };
        }
        self
    }

    fn delete_keys(&mut self, client: usize, nodes: &[usize]) {
        for node in nodes {
            self.nodes[*node].key.take_if(|(owner, _)| *owner == client);
        }
    }

    /// The node loses its key. Only the leases must survive that, and not what a client expects of its keys.
    fn restart(mut self, node: usize) -> State {
        self.nodes[node] = Node {
            key: None,
            guard: WINDOW,
        };
        for client in &mut self.clients {
            client.expects = 0;
        }
        self
    }

    /// The deletion reaches only these nodes.
    fn release(mut self, client: usize, nodes: &[usize]) -> State {
        self.clients[client] = Client::default();
        self.delete_keys(client, nodes);
        self
    }

    /// Client 0 takes the lock as one part of a multi-lock, whose call returns after a renewal (C5).
    fn take_part(mut self, rules: Rules, nodes: &[usize]) -> Option<State> {
        let key_ttl = if rules == Rules::PartsGetKeyTtl {
            TTLS[0]
        } else {
            WINDOW
        };
        for node in nodes {
            let node = &mut self.nodes[*node];
            if node.key.is_some() || node.guard > 0 {
                return None;
            }
            node.key = Some((0, key_ttl));
        }
        self.clients[0] = Client {
            lease: WINDOW,
            expects: if rules == Rules::PartsAreNotLengthened {
                TTLS[0]
            } else {
                0
            },
        };
        Some(self)
    }

    /// Acquires the lock, or renews a valid lease. Returns `None` if one of these nodes refuses.
    fn ask(mut self, rules: Rules, client: usize, nodes: &[usize]) -> Option<State> {
        let is_renewal = self.clients[client].lease > 0;
        let key_ttl = match rules {
            Rules::KeysGetLeaseTtl => WINDOW,
            Rules::RenewalsSendLeaseTtl if is_renewal => WINDOW,
            _ => TTLS[client],
        };
        for node in nodes {
            let node = &mut self.nodes[*node];
            let is_free = node.key.is_none() && node.guard == 0;
            if !(if is_renewal {
                node.has_key_of(client)
            } else {
                is_free
            }) {
                return None;
            }
            // An extension never shortens a key's life (E1).
            node.key = node.key.max(Some((client, key_ttl)));
        }
        self.clients[client] = Client {
            lease: if rules == Rules::LeaseGetsRequestedTtl {
                TTLS[client]
            } else {
                WINDOW
            },
            expects: TTLS[client],
        };
        self.has_returned |= client == 0;
        Some(self)
    }
}

/// Returns the number of states, or the first violation.
fn check(rules: Rules) -> Result<usize, &'static str> {
    search(State::default(), |state, next| {
        let [long, short] = state.clients;
        if long.lease > 0 && short.lease > 0 {
            return Err(TWO_LEASES);
        }
        if long.expects > 0 && short.lease > 0 {
            return Err(EARLY_RIVAL);
        }
        let is_long = |node: &Node| node.key.is_some_and(|(_, left)| left > WINDOW);
        if !state.has_returned && state.nodes.iter().any(is_long) {
            return Err(NEEDLESS_KEY);
        }
        next.extend(QUORUMS.iter().filter_map(|nodes| state.take_part(rules, nodes)));
        next.push(state.tick(rules));
        next.extend((0..3).map(|node| state.restart(node)));
        for client in 0..2 {
            next.extend(QUORUMS.iter().filter_map(|nodes| state.ask(rules, client, nodes)));
            next.extend(QUORUMS.iter().map(|nodes| state.release(client, nodes)));
        }
        // The nodes are alike, so their order makes no other state.
        next.iter_mut().for_each(|state| state.nodes.sort_unstable());
        Ok(())
    })
}

#[test]
fn long_keys_exclude_for_their_ttl_and_a_restart_gives_no_second_lease() {
    let states = check(Rules::Complete).unwrap();
    assert!(states > 150, "the model has shrunk to {states} states");
}

#[test]
fn a_lease_that_is_trusted_beyond_the_window_gets_a_second_holder() {
    assert_eq!(check(Rules::LeaseGetsRequestedTtl), Err(TWO_LEASES));
}

#[test]
fn keys_that_end_with_the_lease_let_a_rival_in_early() {
    for rules in [
        Rules::KeysGetLeaseTtl,
        Rules::RenewalsSendLeaseTtl,
        Rules::LossDeletesKeys,
        Rules::PartsAreNotLengthened,
    ] {
        assert_eq!(check(rules), Err(EARLY_RIVAL));
    }
}

#[test]
fn parts_with_the_whole_ttl_block_the_lock_for_a_call_that_never_returns() {
    assert_eq!(check(Rules::PartsGetKeyTtl), Err(NEEDLESS_KEY));
}
