//! Runs in which the node set changes, while some clients are still configured with the initial node list.

use std::cell::Cell;
use std::rc::Rc;

use quorlock::RedlockBuilder;
use quorlock::change::ChangeError;

use super::faults::Fault;
use super::process::{Host, address};
use super::world::World;

impl World {
    pub(super) fn changes(&mut self) {
        let first = self.members.clone();
        let mut left = Vec::new();
        if self.one_in(3) {
            self.start_service(&first);
        }
        for _ in 0..[1, 2, 2, 2, 2, 2, 2, 3][self.rng.usize(..8)] {
            let (before, target) = (self.members.clone(), self.target());
            self.change_under_load(&target);
            left.extend(before);
            self.compete(&first);
        }
        // Empty the former members that are about to rejoin. Usually empty the current members too, which then start a new node set.
        let (mut target, founds) = (self.target(), !self.one_in(4));
        // Few random lists have a former member.
        let is_unused = |node: &&usize| !self.members.contains(node) && !target.contains(node);
        if let (Some(&former), [_, .., last]) = (left.iter().find(is_unused), &mut target[..]) {
            *last = former;
        }
        let joining = target
            .iter()
            .filter(|node| left.contains(node) && !self.members.contains(node));
        let forgetting = self.members.iter().filter(|_| founds);
        let emptied = Vec::from_iter(joining.chain(forgetting).copied());
        // After that, a quorum of an old node list may have no record of a change, which the design does not cover (N, "Limits").
        // So clients with an old list stay frozen until the emptied nodes store the current node set again.
        self.spell();
        for node in emptied {
            self.inflict(Fault::Empty, node);
            self.note(
                if self.members.contains(&node) {
                    "member emptied"
                } else {
                    "node emptied and used again"
                },
                node,
            );
        }
        self.settle();
        self.change(&target);
        for _ in 0..2 {
            self.compete(&first);
        }
        self.scene();
    }

    /// Returns another list, with some of the members or none.
    fn target(&mut self) -> Vec<usize> {
        let count = [1, 3, 3, 3, 3, 5][self.rng.usize(..6)];
        let kept = if self.one_in(2) {
            0
        } else {
            self.rng.usize(..count).min(self.members.len())
        };
        let mut others = Vec::from_iter((0..self.nodes.len()).filter(|node| !self.members.contains(node)));
        self.rng.shuffle(&mut others);
        [&self.members[..kept], &others[..count - kept]].concat()
    }

    /// Begins a membership change while clients run and faults occur. The proposer either finishes or is killed.
    fn change_under_load(&mut self, target: &[usize]) {
        let members = self.members.clone();
        self.start_holder(&members);
        let proposer = self.start_proposer(target).0;
        for _ in 0..self.rng.u8(1..=3) {
            self.pause();
            self.disturb();
            if self.one_in(4) {
                self.strike();
            }
            self.start_once(&members, self.plan.window / 2);
        }
        self.heal();
        self.pass(1_000);
        if self.one_in(2) {
            self.pass_until(10 * self.plan.window, World::is_quiet);
        }
        if let Some(index) = self.processes.iter().position(|it| it.host.number == proposer) {
            self.kill(index);
            self.note("proposer killed", "");
        }
        self.change(target);
    }

    /// Makes a change, or completes it, on healthy nodes.
    pub(super) fn change(&mut self, target: &[usize]) {
        let is_done = self.start_proposer(target).1;
        self.pass_until(10 * self.plan.window + 20_000, World::is_quiet);
        assert!(
            is_done.get(),
            "the change to {target:?} has failed on healthy nodes at {}",
            self.now
        );
        self.members = target.to_vec();
        self.note("change", format_args!("to {target:?}"));
        self.settle();
    }

    /// Starts a process that changes the node set to `target`. Returns its number, and a flag that it sets on success.
    fn start_proposer(&mut self, target: &[usize]) -> (usize, Rc<Cell<bool>>) {
        let (target, is_done) = (
            Vec::from_iter(target.iter().copied().map(address)),
            Rc::new(Cell::new(false)),
        );
        let tell = is_done.clone();
        let job = async move |host: Rc<Host>, builder| match propose(builder, target).await {
            Ok(()) => tell.set(true),
            Err(error) => host.note("change failed", error),
        };
        (self.start(&self.members.clone(), job).host.number, is_done)
    }

    /// Lets a client with the first list ask for a lock that a client with the latest list has.
    fn compete(&mut self, first: &[usize]) {
        self.start_holder(&self.members.clone());
        self.note("client with the first list", "");
        self.start_once(first, self.plan.window / 2);
        self.pause();
    }
}

async fn propose(builder: RedlockBuilder, target: Vec<String>) -> Result<(), ChangeError> {
    let mut proposer = builder.proposer().unwrap();
    let plan = proposer.plan(target).await?;
    proposer.carry_out(&plan).await.map(drop)
}
