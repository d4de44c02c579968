//! Proposers that change the node set concurrently, and are sometimes killed part way (I8).

use std::sync::Arc;

use fastrand::Rng;
use quorlock::RedlockBuilder;
use quorlock::change::{ChangeError, Proposer};
use tokio::time::{sleep, timeout};

use super::{Workload, ms};
use crate::cold::process::{address, builder, node_at};

impl Workload {
    /// Returns the list for a new client: the first one, unless nodes that have left may forget where the set went.
    pub(crate) fn own_list(&self) -> Vec<usize> {
        let latest = self
            .recorder
            .records()
            .views
            .last()
            .cloned()
            .filter(|_| !self.plan.keeps_data);
        latest.map_or_else(
            || (0..self.plan.first_members).collect(),
            |view| view.members().iter().map(|it| node_at(it)).collect(),
        )
    }

    /// Returns whether losses of data may have left the set without a quorum for good.
    pub(super) fn may_need_operator(&self) -> bool {
        self.plan.pins && !self.plan.keeps_data || self.recorder.records().change_is_forgotten
    }

    /// Applies the plan's settings.
    pub(crate) fn configure(&self, builder: RedlockBuilder) -> RedlockBuilder {
        builder
            .follow_changes(self.plan.proposers > 0)
            .restart_guard(self.plan.guard.is_some())
            .guard_window(ms(self.plan.window()))
    }

    fn proposer(&self) -> Proposer {
        self.configure(builder(&self.own_list()))
            .connect_timeout(ms(2_000))
            .proposer()
            .unwrap()
    }

    pub(super) async fn change_nodes(self: Arc<Self>, mut rng: Rng) {
        let mut is_under_way = false;
        // Often at the same time as the other proposer.
        sleep(ms(500 * rng.u64(1..=2))).await;
        while let Some(left @ 1..) = self.plan.until.checked_sub(self.outside.now()) {
            let life = if rng.u8(..3) == 0 { rng.u64(..400) } else { left };
            let outcome = timeout(ms(life), self.operate(is_under_way, &mut rng)).await;
            is_under_way = !matches!(outcome, Ok(Ok(_)));
            self.recorder.records().tally.count(match outcome {
                Ok(Ok(done)) => done,
                Ok(Err(ChangeError::OtherChange(_))) => "change: another came first",
                Ok(Err(ChangeError::ClocksBehind { .. })) => "change: clocks behind",
                Ok(Err(_)) => "change: failed",
                Err(_) => "change: proposer killed",
            });
            sleep(ms(rng.u64(1..500))).await;
        }
    }

    async fn operate(&self, is_under_way: bool, rng: &mut Rng) -> Result<&'static str, ChangeError> {
        let mut proposer = self.proposer().pin(self.plan.pins && rng.bool());
        match rng.u8(..5) {
            0 if is_under_way => proposer.undo().await.map(|_| "change: undo succeeded"),
            1..4 if is_under_way => proposer.finish().await.map(|_| "change: finish succeeded"),
            _ => {
                let servers = self.plan.clocks.len();
                let count = rng.usize(1..=servers);
                let plan = proposer
                    .plan(rng.choose_multiple((0..servers).map(address), count))
                    .await?;
                proposer.carry_out(&plan).await.map(|_| "change: carried out")
            }
        }
    }

    /// After all faults, ends the change that is under way.
    pub(super) async fn end_change(&self) {
        let mut proposer = self.proposer();
        let ended = match proposer.finish().await {
            Err(ChangeError::ClocksBehind { .. }) => proposer.undo().await,
            ended => ended,
        };
        match ended {
            // A finish completes the undo of a proposer that was killed.
            Ok(view) | Err(ChangeError::OtherChange(view)) if view.target().is_none() => {
                self.recorder.records().tally.count("I8 checked")
            }
            Err(_) if self.recorder.records().has_lost_data => self
                .recorder
                .records()
                .tally
                .count("change: not ended after losses of data"),
            other => self.violated(format!("I8: the change cannot be ended: {other:?}")),
        }
    }
}
