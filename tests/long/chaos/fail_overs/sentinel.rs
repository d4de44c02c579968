//! The faults of a Sentinel group with two replicas.

use std::time::Duration;

use common::group::Group;
use quorlock::testbed::Data;
use tokio::time::sleep;

use super::{Deployment, LASTS};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::chaos) enum Fault {
    Partition,
    FailOver,
    Planned,
    /// The old master restarts at once, as in a rolling upgrade.
    PlannedAndRestarted,
    MasterKilled,
    MasterStopped,
    OneSentinelDead,
    TwoSentinelsDead,
}

impl Deployment for Group {
    type Fault = Fault;

    const FAULTS: [Fault; 8] = [
        Fault::Planned,
        Fault::PlannedAndRestarted,
        Fault::Partition,
        Fault::FailOver,
        Fault::MasterKilled,
        Fault::MasterStopped,
        Fault::OneSentinelDead,
        Fault::TwoSentinelsDead,
    ];
    const PLAIN: (&str, Duration) = ("plain", Duration::from_millis(50));

    async fn start() -> Group {
        let group = Group::start(3).await;
        group.watch().await;
        group
    }

    fn urls(&self) -> [String; 2] {
        [self.near_url(), self.url()]
    }

    async fn plain_master(&self, client: usize) -> Option<String> {
        Some(self.0.nodes()[self.named_by(client).await?].url())
    }

    async fn strike(&self, fault: Fault, random: &mut fastrand::Rng) {
        let old = self.settled().await;
        let master = &self.0.nodes()[old];
        match fault {
            Fault::Partition => {
                self.partition(old, true).await;
                self.replaced(old).await;
                sleep(LASTS).await;
                self.partition(old, false).await;
            }
            Fault::FailOver => {
                self.fail_over(old).await;
            }
            Fault::Planned => {
                self.planned_fail_over(old).await;
            }
            Fault::PlannedAndRestarted => {
                self.planned_fail_over(old).await;
                sleep(Duration::from_millis(random.u64(..50))).await;
                master.kill().await.unwrap();
                master
                    .restart(if random.bool() { Data::Keep } else { Data::Wipe })
                    .await
                    .unwrap();
            }
            Fault::MasterKilled => {
                master.kill().await.unwrap();
                self.replaced(old).await;
                master
                    .restart(if random.bool() { Data::Keep } else { Data::Wipe })
                    .await
                    .unwrap();
            }
            Fault::MasterStopped => {
                master.stop().unwrap();
                self.replaced(old).await;
                sleep(LASTS.mul_f64(random.f64())).await;
                master.resume().unwrap();
            }
            Fault::OneSentinelDead | Fault::TwoSentinelsDead => {
                let count = if fault == Fault::OneSentinelDead { 1 } else { 2 };
                let dead = random.choose_multiple(self.0.sentinels(), count);
                for sentinel in &dead {
                    sentinel.kill().await.unwrap();
                }
                sleep(LASTS).await;
                for sentinel in &dead {
                    sentinel.restart(Data::Keep).await.unwrap();
                }
            }
        }
    }
}
