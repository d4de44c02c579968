//! `Election`: leaders, and what observers see of them.

use std::time::Duration;

use quorlock::{ElectionState, Leadership, ReleaseOutcome};
use tokio::sync::watch::Receiver;
use tokio::time::timeout;

use crate::behaviour::suite::{behaviours, on_own_nodes};
use crate::behaviour::world::World;
use common::{PATIENCE, eventually};

behaviours![
    observers_see_each_term,
    term_without_counters_belongs_to_its_leader,
];

on_own_nodes![without_a_quorum_the_leader_is_unknown,];

async fn sees(states: &mut Receiver<ElectionState>, is_it: impl FnMut(&ElectionState) -> bool) {
    timeout(PATIENCE, states.wait_for(is_it)).await.unwrap().unwrap();
}

fn led_by(leadership: &Leadership) -> impl Fn(&ElectionState) -> bool {
    |state| {
        state.leader().is_some_and(|leader| {
            leader.term == leadership.term()
                && leader.holder.as_ref().map(|holder| holder.client) == leadership.owner().client()
        })
    }
}

async fn observers_see_each_term(world: &World) {
    let name = &world.resource("cron");
    let (one, other, observer) = tokio::join!(world.redlock(), world.redlock(), world.redlock());
    let mut states = observer.election(name).observe().unwrap();
    sees(&mut states, |state| *state == ElectionState::Vacant).await;
    let mut leadership = one.election(name).campaign().await.unwrap();
    for next in [&other, &one, &one] {
        sees(&mut states, led_by(&leadership)).await;
        let (term, election) = (leadership.term(), next.election(name));
        let (elected, resigned) = tokio::join!(election.campaign(), leadership.resign());
        leadership = elected.unwrap();
        assert_eq!(resigned, ReleaseOutcome::Released);
        assert!(leadership.term() > term, "{} after {term}", leadership.term());
    }
    drop(leadership);
    sees(&mut states, |state| *state == ElectionState::Vacant).await;
    observer.shutdown_within(Duration::MAX).await;
    timeout(PATIENCE, states.wait_for(|_| false))
        .await
        .unwrap()
        .unwrap_err();
}

async fn term_without_counters_belongs_to_its_leader(world: &World) {
    let name = &world.resource_with_own_counter("cron").await;
    let redlock = world.redlock().await;
    let election = redlock.election(name);
    let leadership = election.campaign().await.unwrap();
    world.lose(name, u32::MAX).await;
    eventually("the term is shown", async || {
        led_by(&leadership)(&election.state().await.unwrap())
    })
    .await;
    drop(leadership);
    let _plain = redlock.lock(name).acquire().await.unwrap();
    assert_eq!(election.state().await.unwrap().leader(), None);
}

async fn without_a_quorum_the_leader_is_unknown(world: &World) {
    let election = world.redlock().await.election(world.resource("cron"));
    let (leadership, mut states) = (election.campaign().await.unwrap(), election.observe().unwrap());
    sees(&mut states, led_by(&leadership)).await;
    for node in &world.servers()[..world.quorum()] {
        node.kill().await.unwrap();
    }
    sees(&mut states, |state| *state == ElectionState::Unknown).await;
}
