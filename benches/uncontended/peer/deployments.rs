//! One plain node, a Sentinel group and a cluster. rslock gets direct connections to the same number of
//! masters, and so needs as many votes.

use quorlock::testbed::{Testbed, TestbedBuilder};

use super::table::Column;
use super::{CPU_TASKS, Clients, Peer};
use crate::plan::Plan;
use crate::{Outcome, servers};

/// The hash slots that vote by default. With as many shards, each slot has a master of its own.
const VOTING_SLOTS: usize = 3;
/// Most users have one node, so it gets more rows than the other deployments.
const TASKS_ON_ONE_NODE: [usize; 4] = [1, 8, CPU_TASKS, 512];

pub(super) struct Deployments {
    single: Testbed,
    group: Testbed,
    cluster: Testbed,
    /// For rslock: a shard would refuse the keys of other shards.
    masters: Testbed,
}

impl Deployments {
    pub(super) async fn start(builder: TestbedBuilder) -> Outcome<Deployments> {
        let (single, group, cluster, masters) = tokio::try_join!(
            servers::start(builder.clone().nodes(1)),
            servers::start(builder.clone().nodes(2).sentinels(3)),
            servers::start(builder.clone().nodes(VOTING_SLOTS).cluster(VOTING_SLOTS)),
            async { Ok(builder.clone().nodes(VOTING_SLOTS).start().await?) },
        )?;
        Ok(Deployments {
            single,
            group,
            cluster,
            masters,
        })
    }

    /// Adds the rows, and shuts the servers down.
    pub(super) async fn measure(self, plan: &Plan, column: &mut Column) -> Outcome<()> {
        let Deployments {
            single,
            group,
            cluster,
            masters,
        } = self;
        let master = group.node(0).ok_or("the group has no master")?;
        let clients = Clients::connect_each(&group.urls(), &[master.url()]).await?;
        compare("Sentinel group", &[1, CPU_TASKS], clients, plan, column).await;
        group.shutdown().await;

        let clients = Clients::connect_each(&cluster.urls(), &masters.urls()).await?;
        compare("cluster", &[1, CPU_TASKS], clients, plan, column).await;
        tokio::join!(cluster.shutdown(), masters.shutdown());

        // Last, so that the traffic among sentinels and shards does not disturb it.
        let clients = Clients::connect(&servers::addresses(&single)).await?;
        compare("one node", &TASKS_ON_ONE_NODE, clients, plan, column).await;
        single.shutdown().await;
        Ok(())
    }
}

async fn compare(
    deployment: &str,
    task_counts: &[usize],
    clients: Clients,
    plan: &Plan,
    column: &mut Column,
) {
    for &tasks in task_counts {
        for peer in (0..plan.deployment_rounds).flat_map(Peer::turns) {
            let sample = clients.turn(peer, tasks, plan.window).await;
            column.add_failures(peer, &sample.failures);
            let mut add = |figure: &str, value| column.add(&format!("{deployment}: {figure}"), peer, value);
            let rate = sample.pairs_per_second();
            if tasks == 1 {
                add("time of a pair, 1 task, us", 1e6 / rate);
            } else {
                add(&format!("pairs a second, {tasks} tasks"), rate);
            }
            if tasks == CPU_TASKS {
                add(
                    &format!("client's CPU time for a pair, {tasks} tasks, us"),
                    sample.cpu_us_per_pair(),
                );
            }
        }
    }
}
