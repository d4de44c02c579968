//! Begins the outage on all nodes at once, when the job reaches the situation's phase, and ends it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorlock::testbed::TestNode;
use tokio::sync::watch;
use tokio::time::sleep;

use super::servers::Servers;
use super::situation::{Outage, Phase, Situation};

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum State {
    Before,
    During,
    After,
}

pub(super) struct Switch {
    pub(super) situation: Situation,
    servers: Arc<Servers>,
    state: watch::Sender<State>,
    is_armed: AtomicBool,
}

impl Switch {
    pub(super) fn new(situation: Situation, servers: Arc<Servers>) -> Arc<Switch> {
        Arc::new(Switch {
            situation,
            servers,
            state: watch::Sender::new(State::Before),
            is_armed: AtomicBool::new(false),
        })
    }

    /// Names the phases that can come next. A request alone could mislead: a failed acquire also sends a release.
    pub(super) fn expect(&self, phases: &[Phase]) {
        self.is_armed
            .store(phases.contains(&self.situation.phase), Ordering::SeqCst);
    }

    /// Begins the outage, if it is due in this phase.
    pub(super) fn job_is(self: &Arc<Self>, phase: Phase) {
        if phase != self.situation.phase || !self.is_armed.load(Ordering::SeqCst) {
            return;
        }
        // Under the channel's lock, so that no other node's request passes meanwhile.
        self.state.send_modify(|state| {
            if *state == State::Before {
                *state = State::During;
                self.frozen_servers().for_each(|server| server.stop().unwrap());
                tokio::spawn(self.clone().end_later());
            }
        });
    }

    async fn end_later(self: Arc<Self>) {
        sleep(self.situation.length).await;
        self.frozen_servers().for_each(|server| server.resume().unwrap());
        self.state.send_replace(State::After);
    }

    fn frozen_servers(&self) -> impl Iterator<Item = &TestNode> {
        self.servers
            .all()
            .filter(|_| self.situation.outage == Outage::Frozen)
    }

    pub(super) fn state(&self) -> State {
        *self.state.borrow()
    }

    /// Waits for this state, or a later one.
    pub(super) async fn reached(&self, wanted: State) {
        self.state
            .subscribe()
            .wait_for(|state| *state >= wanted)
            .await
            .unwrap();
    }
}
