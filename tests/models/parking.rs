//! Checks the rules for parked requests (P) in every interleaving of a small world, and that each weaker rule fails.
//!
//! A lock on three nodes has a holder. The waiter's acquire may be parked, and the rival's may not. A lost request is a step that is
//! never taken, and a lost answer is a grant that is never counted. Deadlines only remove steps, so the model has no time.

use crate::search::search;

const TWO_HOLDERS: &str = "two leases are held together";
const REPEATED_TOKEN: &str = "two leases have the same token";
const FALLING_TOKEN: &str = "a lease has no larger token than an earlier one";
const STRAY_KEY: &str = "a key is set after its owner's deletion";

// The third client is the rival.
const HOLDER: usize = 0;
const WAITER: usize = 1;
const QUORUMS: [[usize; 2]; 3] = [[0, 1], [0, 2], [1, 2]];
const HOLDERS_TOKEN: u8 = 2;
/// What a counter key would start from. The cells are ahead of it.
const PROPOSED_TIME: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// P2: a release executes the request after a restart.
    SameRecord,
    /// P3: a releaser who may not use the table counts in the counter key.
    OwnersCounter,
    /// P4: the node grants first, and deletes the key if `PUBLISH` counts nobody.
    FinalGrant,
    /// P6: a deletion leaves the parked request.
    Withdrawal,
    /// P7: the owner asks a node again that has parked its request.
    OneCopy,
    /// P8: a grant counts for each connection over which it arrives.
    Nonce,
    /// P10: the future may win after the queue has given the claim back.
    OneTaker,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    Asking,
    /// Has the token.
    Raising(u8),
    Holding,
    Over,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Node {
    key: Option<usize>,
    cell: u8,
    is_parked: bool,
    /// Only on the node that may restart.
    takes_snapshots: bool,
    /// Whether a snapshot may have the holder's key and the parked request.
    has_snapshot: bool,
    /// A restarted node is in its restart guard from then on.
    has_restarted: bool,
    /// For each client: how many copies of its acquire may still arrive.
    copies: [u8; 3],
    /// For each client: the counter of the first grant.
    grants: [Option<u8>; 3],
    /// For each client: whether its token depends on a raise of this node.
    is_lagging: [bool; 3],
    was_asked_again: bool,
    is_waiters_key_deleted: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct World {
    nodes: [Node; 3],
    phases: [Phase; 3],
    tokens: [Option<u8>; 3],
    is_given_back: bool,
}

struct Model {
    without: Without,
    /// Whether keys vanish, as if an operator broke the lock. Leases may then overlap, but their tokens must differ.
    loses_keys: bool,
    /// A weaker rule may cause several violations. The search ends only at this one.
    sought: Option<&'static str>,
}

impl Node {
    fn grant(mut self, client: usize) -> Node {
        self.cell += 1;
        self.key = Some(client);
        self.grants[client].get_or_insert(self.cell);
        self
    }

    fn acquire(mut self, client: usize, without: Without) -> Node {
        self.copies[client] -= 1;
        if self.key.is_none() {
            return self.grant(client);
        }
        if client == WAITER && self.key != Some(WAITER) {
            self.copies[WAITER] += u8::from(without == Without::OneCopy && !self.was_asked_again);
            self.was_asked_again = without == Without::OneCopy;
            self.is_parked = true;
            self.has_snapshot |= self.takes_snapshots && self.key == Some(HOLDER);
        }
        self
    }

    /// Returns the outcomes of a release. The node may always start a turn instead of executing the parked request.
    fn release(mut self, client: usize, without: Without) -> Vec<Node> {
        // A deletion follows its owner's acquire (T1, A9).
        self.copies[client] = 0;
        self.key.take_if(|owner| *owner == client);
        if client == WAITER {
            self.is_waiters_key_deleted = true;
            self.is_parked &= without == Without::Withdrawal;
            return vec![self];
        }
        let mut outcomes = vec![self];
        if self.is_parked && self.key.is_none() && (!self.has_restarted || without == Without::SameRecord) {
            self.is_parked = false;
            let granted = self.grant(WAITER);
            outcomes.push(granted);
            match without {
                Without::FinalGrant => outcomes.push(Node { key: None, ..granted }),
                Without::OwnersCounter => {
                    self.key = Some(WAITER);
                    self.grants[WAITER] = Some(PROPOSED_TIME);
                    outcomes.push(self);
                }
                _ => {}
            }
        }
        outcomes
    }
}

impl World {
    /// Makes states equal that have the same future.
    fn normalise(&mut self) {
        for node in &mut self.nodes {
            for (client, phase) in self.phases.into_iter().enumerate() {
                node.grants[client].take_if(|_| phase != Phase::Asking);
                node.is_lagging[client] &= matches!(phase, Phase::Raising(_));
            }
        }
        self.nodes.sort_unstable();
    }
}

impl Model {
    fn check(&self) -> Result<usize, &'static str> {
        let node = |key, cell| Node {
            key,
            cell,
            copies: [0, 1, 1],
            ..Node::default()
        };
        let mut states = 0;
        // The third node has missed the holder, or has its key and a cell that another lock has raised.
        for third in [
            node(None, HOLDERS_TOKEN - 1),
            node(Some(HOLDER), HOLDERS_TOKEN + 1),
        ] {
            let mut first = World {
                nodes: [
                    node(Some(HOLDER), HOLDERS_TOKEN),
                    node(Some(HOLDER), HOLDERS_TOKEN),
                    third,
                ],
                phases: [Phase::Holding, Phase::Asking, Phase::Asking],
                tokens: [Some(HOLDERS_TOKEN), None, None],
                is_given_back: false,
            };
            first.nodes[0].takes_snapshots = !self.loses_keys;
            states += search(first, |world, next| {
                if world
                    .nodes
                    .iter()
                    .any(|node| node.is_waiters_key_deleted && node.key == Some(WAITER))
                {
                    self.report(STRAY_KEY)?;
                }
                if world.tokens.iter().all(Option::is_some) {
                    return Ok(());
                }
                (0..3).for_each(|node| self.steps_of_node(world, node, next));
                (0..3).try_for_each(|client| self.steps_of_client(world, client, next))?;
                next.iter_mut().for_each(World::normalise);
                Ok(())
            })?;
        }
        Ok(states)
    }

    fn steps_of_node(&self, world: &World, number: usize, next: &mut Vec<World>) {
        let (node, mut after) = (world.nodes[number], Vec::new());
        for client in 0..3 {
            if node.copies[client] > 0 && !node.has_restarted {
                after.push(node.acquire(client, self.without));
            }
            if world.phases[client] == Phase::Over || client == WAITER && world.is_given_back {
                after.extend(node.release(client, self.without));
            }
        }
        if self.loses_keys {
            after.push(Node { key: None, ..node });
        }
        if node.has_snapshot && !node.has_restarted {
            after.push(Node {
                key: Some(HOLDER),
                is_parked: true,
                has_restarted: true,
                is_waiters_key_deleted: false,
                ..node
            });
        }
        next.extend(after.into_iter().map(|node| {
            let mut world = world.clone();
            world.nodes[number] = node;
            world
        }));
    }

    fn steps_of_client(
        &self,
        world: &World,
        client: usize,
        next: &mut Vec<World>,
    ) -> Result<(), &'static str> {
        let with_phase = |phase| {
            let mut world = world.clone();
            world.phases[client] = phase;
            world
        };
        // Where keys vanish, the other clients' deletions add nothing.
        if client == HOLDER || !self.loses_keys {
            next.push(with_phase(Phase::Over));
        }
        match world.phases[client] {
            Phase::Asking => {
                if client == WAITER && self.without == Without::OneTaker {
                    next.push(World {
                        is_given_back: true,
                        ..world.clone()
                    });
                }
                let multiplies = client == WAITER && self.without == Without::Nonce;
                let same_node = (0..3).map(|node| [node, node]).filter(|_| multiplies);
                for mut quorum in QUORUMS.into_iter().chain(same_node) {
                    quorum.sort_by_key(|node| world.nodes[*node].grants[client]);
                    match quorum.map(|node| world.nodes[node].grants[client]) {
                        [Some(low), Some(token)] if low == token => {
                            next.push(self.win(world, client, token)?)
                        }
                        [Some(_), Some(token)] => {
                            let mut raising = with_phase(Phase::Raising(token));
                            raising.nodes[quorum[0]].is_lagging[client] = true;
                            next.push(raising);
                        }
                        _ => {}
                    }
                }
            }
            Phase::Raising(token) => {
                let lagging = world
                    .nodes
                    .iter()
                    .position(|node| node.is_lagging[client])
                    .unwrap();
                let node = world.nodes[lagging];
                if node.key == Some(client) && !node.has_restarted {
                    let mut raised = world.clone();
                    raised.nodes[lagging].cell = node.cell.max(token);
                    next.push(self.win(&raised, client, token)?);
                }
            }
            Phase::Holding | Phase::Over => {}
        }
        Ok(())
    }

    fn report(&self, violation: &'static str) -> Result<(), &'static str> {
        if self.sought.is_none_or(|sought| sought == violation) {
            Err(violation)
        } else {
            Ok(())
        }
    }

    fn win(&self, world: &World, client: usize, token: u8) -> Result<World, &'static str> {
        if !self.loses_keys && world.phases.contains(&Phase::Holding) {
            self.report(TWO_HOLDERS)?;
        }
        if !self.loses_keys && world.tokens.iter().any(|earlier| *earlier >= Some(token)) {
            self.report(FALLING_TOKEN)?;
        }
        if self.loses_keys && world.tokens.contains(&Some(token)) {
            self.report(REPEATED_TOKEN)?;
        }
        let mut world = world.clone();
        (world.phases[client], world.tokens[client]) = (Phase::Holding, Some(token));
        Ok(world)
    }
}

#[test]
fn parked_requests_keep_one_holder_and_rising_tokens() {
    for loses_keys in [false, true] {
        let states = Model {
            without: Without::Nothing,
            loses_keys,
            sought: None,
        }
        .check()
        .unwrap();
        println!("loses keys: {loses_keys}: holds in {states} states");
        assert!(states > 10_000, "only {states} states");
    }
}

#[test]
fn each_rule_is_needed() {
    for (without, loses_keys, violation) in [
        (Without::SameRecord, false, TWO_HOLDERS),
        (Without::OwnersCounter, false, FALLING_TOKEN),
        (Without::FinalGrant, false, TWO_HOLDERS),
        (Without::Withdrawal, false, STRAY_KEY),
        (Without::OneCopy, true, REPEATED_TOKEN),
        (Without::Nonce, false, TWO_HOLDERS),
        (Without::OneTaker, false, TWO_HOLDERS),
    ] {
        assert_eq!(
            Model {
                without,
                loses_keys,
                sought: Some(violation)
            }
            .check(),
            Err(violation),
            "{without:?}"
        );
    }
}
