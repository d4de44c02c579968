//! Scenes in which clients wait for a lock, hold it for long, and attach it again.

use quorlock::AttachError;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::{CONNECT_TIMEOUT, Client, Outcome, keep, violation};
use super::run::Run;
use crate::cold::jobs::{give_up, work_under};
use crate::cold::process::ms;
use crate::cold::world::World;

/// Several tasks wait for one lock, and each is served.
pub(super) fn waiters(run: &mut Run) {
    let (clients, name) = (run.connect(3), run.fresh_name());
    run.draw_faults();
    let (count, hold) = (run.world.rng.u64(3..=6), run.world.rng.u64(..300));
    // A turn may need a request that times out, besides its round trips.
    let limit = count * (hold + 2 * run.layout.timeout() + 8 * run.slowest_reply);
    let mut tasks = Vec::new();
    for client in clients.iter().cycle().take(count as usize) {
        tasks.push(wait_and_hold(client, &name, limit, hold));
        run.pause(run.layout.round_trip);
    }
    run.finish("a waiter", limit + run.layout.ttl, &tasks);
}

fn wait_and_hold(client: &Client, name: &str, limit: u64, hold: u64) -> Outcome<()> {
    let name = name.to_owned();
    client.spawn(
        async move |host, redlock| match redlock.lock(name).within(ms(limit)).await {
            Ok(lease) => {
                host.note("waiter served", "");
                keep(&host, lease, sleep(ms(hold))).await;
            }
            Err(error) => violation(&host, "a waiter was not served", error),
        },
    )
}

/// A holder keeps its lease for longer than the TTL, while nodes become slow and the minority comes and goes. Meanwhile a new client
/// connects, gets another lock, and finds the first one held.
pub(super) fn long_hold(run: &mut Run) {
    let (holder, name, ttl) = (run.connect(1).remove(0), run.fresh_name(), run.layout.ttl);
    let is_over = CancellationToken::new();
    let (held, work) = (name.clone(), is_over.clone().cancelled_owned());
    let holding = holder.spawn(
        async move |host, redlock| match redlock.lock(held).try_acquire().await {
            Ok(lease) => {
                if keep(&host, lease, work).await {
                    host.note("lease kept", "");
                }
            }
            Err(error) => violation(&host, "a free lock was refused", error),
        },
    );
    run.world.pass(run.layout.timeout());
    run.pause(ttl / 3);
    if !run.world.one_in(4) {
        run.slow_down();
    }
    let end = run.world.now + ttl * 5 / 4;
    if run.world.rng.bool() {
        run.stop_minority();
    }
    run.pause(ttl / 3);

    let (newcomer, free, has_ended) = (run.start_client(), run.fresh_name(), holding.clone());
    let visit = newcomer.spawn(async move |host, redlock| {
        match redlock.lock(free).try_acquire().await {
            Ok(_) => host.note("new client served", ""),
            Err(error) => violation(&host, "a new client was refused a free lock", error),
        }
        match redlock.lock(name).try_acquire().await {
            Ok(lease) => drop(keep(&host, lease, sleep(ms(1))).await),
            // The holder has reported its loss.
            Err(error) if error.is_held() || has_ended.get().is_some() => {}
            Err(error) => violation(&host, "a held lock was not reported as held", error),
        }
    });
    let has_left = |world: &World| world.find(newcomer.number).is_none();
    run.world.pass_until(CONNECT_TIMEOUT + ttl, |world| {
        visit.get().is_some() || has_left(world)
    });
    if !has_left(&run.world) {
        run.finish("a new client", 0, &[visit]);
    }

    while run.world.now < end {
        run.pause(ttl);
        match run.world.rng.bool() {
            true => run.stop_minority(),
            false => run.restore_minority(),
        }
    }
    is_over.cancel();
    run.finish("a holder", ttl, &[holding]);
}

/// A client drops an attached lease while it reaches no node, and attaches the handle again as soon as it can. That may fail, but a lease
/// that it gets must exclude a rival.
pub(super) fn attach_again(run: &mut Run) {
    let clients = run.connect(2);
    for _ in 0..2 {
        drop_and_attach(run, &clients[0], &clients[1]);
        run.check_holds();
        run.await_connections();
    }
}

fn drop_and_attach(run: &mut Run, client: &Client, rival: &Client) {
    let (name, ttl, timeout) = (run.fresh_name(), run.layout.ttl, run.layout.timeout());
    let (attached, is_cut_off) = (Outcome::default(), CancellationToken::new());
    let (held, has_attached, first_work) = (
        name.clone(),
        attached.clone(),
        is_cut_off.clone().cancelled_owned(),
    );
    // Long enough for the rival to get in, if the keys are deleted.
    let hold = 1_500 + 8 * run.slowest_reply;
    let task = client.spawn(async move |host, redlock| {
        let handle = match redlock.lock(held).try_acquire().await {
            Ok(lease) => lease.try_detach().unwrap().unwrap(),
            Err(error) => return violation(&host, "a free lock was refused", error),
        };
        let first = match redlock.attach(&handle).await {
            Ok(lease) => lease,
            Err(error) => return violation(&host, "a held lock was not attached", error),
        };
        has_attached.set(()).unwrap();
        let (grant, _) = work_under(&host, &first, None, first_work).await;
        give_up(&host, grant);
        drop(first);
        host.note("attached lease dropped", "");
        let until = host.now() + ttl;
        while host.now() < until {
            match redlock.attach(&handle).await {
                Ok(second) => {
                    host.note("attached again", "");
                    work_under(&host, &second, Some(grant), sleep(ms(hold))).await;
                    return give_up(&host, grant);
                }
                Err(AttachError::NoQuorum { .. }) => sleep(ms(20)).await,
                Err(error) => return host.note("not attached again", error),
            }
        }
    });
    run.finish("an attach", 4 * timeout, &[attached]);

    let outage = run.world.rng.u64(500..=3_000);
    let (nodes, process) = (run.world.members.clone(), run.world.find(client.number).unwrap());
    if run.world.one_in(3) {
        run.world
            .note("partition", format_args!("client {}", client.number));
        run.world.processes[process].routes.cut(&nodes);
    } else {
        for node in nodes {
            run.refuse(node, run.world.now + outage);
        }
    }
    run.world.pass(100);
    is_cut_off.cancel();
    run.world.pass(outage - 100);
    run.world.processes[process].routes.cut(&[]);
    // A key whose deletion was lost may stay for a TTL after the last attach.
    let waiter = wait_and_hold(rival, &name, 3 * ttl, 100);
    run.finish("attaching again", 4 * ttl, &[task, waiter]);
}
