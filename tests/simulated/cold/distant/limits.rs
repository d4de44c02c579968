//! Calls with a limit, beside stale keys and nodes that are down, still connecting, or come back. Each call must answer in the time
//! that the rule allows (D1 to D3), whatever its TTL, and a lock that can be had is won. Times are in milliseconds.

use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use quorlock::simulation::OwnerToken;
use quorlock::{AcquireError, Backoff, Redlock};
use tokio_util::sync::CancellationToken;

use super::client::{Outcome, keep, violation};
use super::rule::{TIME_TO_NOTICE, longest_overrun};
use super::run::Run;
use crate::cold::process::{Host, ms};

/// The longest back-off of a connection, and the one of a waiter.
const BACK_OFFS: u64 = 1_000;
/// The round trips of a new connection, its first heartbeat, and a tie-break.
const ROUND_TRIPS_TO_WIN: u64 = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    None,
    Minority,
    /// The minority comes back this long after the calls have begun.
    MinorityUntil(u64),
    AllNodesHang,
}

#[derive(Clone, Debug)]
struct Situation {
    name: String,
    /// Whether the clients start for their call, as the tool does. Other clients know which nodes are down.
    is_short_lived: bool,
    is_multi_lock: bool,
    limit: u64,
    outage: Outage,
    /// The nodes that have a dead client's key.
    stale: Vec<usize>,
}

struct Answer {
    took: u64,
    outcome: Result<(), AcquireError>,
}

pub(super) fn calls(run: &mut Run) {
    let situation = draw(run);
    run.world.note("situation", format_args!("{situation:?}"));
    let signal = CancellationToken::new();
    let mut contenders = run.world.rng.usize(1..=3);
    if situation.is_multi_lock && situation.limit > 0 {
        // Multi-locks that wait take their resources one by one (C2), so at their limits each may rightly find the other's held.
        contenders = 1;
    }
    let answers =
        Vec::from_iter((0..contenders).map(|contender| start_caller(run, &situation, contender, &signal)));
    if situation.is_short_lived {
        run.world.note("short-lived callers", "");
        begin_outage(run, situation.outage);
    } else {
        run.await_connections();
        run.await_connections();
        begin_outage(run, situation.outage);
        // An idle client sends its next heartbeat first.
        run.world.pass(2 * TIME_TO_NOTICE);
        run.pause(TIME_TO_NOTICE);
    }
    leave_stale_keys(run, &situation);
    signal.cancel();
    if let Outage::MinorityUntil(time) = situation.outage {
        run.world.pass(time);
        run.restore_minority();
    }
    run.finish("a call", situation.limit + 6 * TIME_TO_NOTICE, &answers);
    let answers = Vec::from_iter(answers.iter().filter_map(|answer| answer.get()));
    check_durations(run, &situation, &answers);
    check_outcomes(run, &situation, &answers);
    for node in &mut run.world.nodes {
        node.is_hung = false;
    }
}

fn draw(run: &mut Run) -> Situation {
    let name = run.fresh_name();
    let rng = &mut run.world.rng;
    let limit = [0, 0, 200, 2_000, 10_000][rng.usize(..5)];
    let outage = match rng.u8(..7) {
        0 | 1 => Outage::None,
        2 | 3 => Outage::Minority,
        4 | 5 => Outage::MinorityUntil(rng.u64(..=limit / 2 + 300)),
        _ => Outage::AllNodesHang,
    };
    let mut stale = run.layout.voters(&name);
    rng.shuffle(&mut stale);
    stale.truncate(rng.usize(..=(stale.len() - 1) / 2));
    let multi_locks_in_six = if run.layout.partitions.is_some() { 5 } else { 1 };
    Situation {
        name,
        is_short_lived: outage != Outage::AllNodesHang && rng.bool(),
        is_multi_lock: rng.u8(..6) < multi_locks_in_six,
        limit,
        outage,
        stale,
    }
}

fn begin_outage(run: &mut Run, outage: Outage) {
    match outage {
        Outage::None => {}
        Outage::Minority | Outage::MinorityUntil(_) => run.stop_minority(),
        Outage::AllNodesHang => {
            run.world.note("all nodes hang", "");
            for node in &mut run.world.nodes {
                node.is_hung = true;
            }
        }
    }
}

fn leave_stale_keys(run: &mut Run, situation: &Situation) {
    let owner = OwnerToken::from(run.world.rng.u128(..)).value();
    let ttl = run.layout.ttl.to_string();
    for number in &situation.stale {
        let node = &mut run.world.nodes[*number];
        node.server.keyspace.now = node.clock.read(run.world.now);
        // On a cluster, each slot has an incarnation record, and a hash tag in its prefix.
        for record in Vec::from_iter(node.server.keyspace.keys(b"*#node")) {
            let key = str::from_utf8(&record).unwrap().replace("#node", &situation.name);
            node.server.keyspace.execute(&["SET", &key, &owner, "PX", &ttl]);
        }
        run.world.note("stale key", format_args!("node {number}"));
    }
}

/// Starts a process that connects as the tool does, and calls at the `signal`. A winner holds the lock until it is killed.
fn start_caller(
    run: &mut Run,
    situation: &Situation,
    contender: usize,
    signal: &CancellationToken,
) -> Outcome<Answer> {
    let resources = run.layout.resources(&situation.name, contender);
    let outcome = Outcome::default();
    let answer = outcome.clone();
    let situation = situation.clone();
    let signal = signal.clone();
    let ttl = ms(run.layout.ttl);
    let site = run.world.rng.usize(..run.layout.sites.len());
    let members = run.world.members.clone();
    let process = run.world.start(&members, async move |host, builder| {
        let builder = builder.ttl(ttl).backoff(Backoff::default());
        let redlock = match builder.connect_grace(ms(0)).connect().await {
            Ok(redlock) => redlock,
            Err(error) => return violation(&host, "a client cannot connect", error),
        };
        signal.cancelled().await;
        let began = host.now();
        host.note("call", format_args!("at site {site}"));
        let report = |outcome: Result<(), AcquireError>| {
            let took = host.now() - began;
            let kind = outcome.as_ref().map_or_else(AcquireError::kind, |()| "acquired");
            host.note(kind, format_args!("after {took} ms"));
            answer.get_or_init(|| Answer { took, outcome });
        };
        if let Err(error) = call(&host, &redlock, &situation, &resources, || report(Ok(()))).await {
            report(Err(error));
        }
        redlock.shutdown_within(Duration::MAX).await;
    });
    process.routes.latencies = run.layout.sites[site].clone();
    outcome
}

async fn call(
    host: &Rc<Host>,
    redlock: &Redlock,
    situation: &Situation,
    resources: &[String],
    report_win: impl FnOnce(),
) -> Result<(), AcquireError> {
    let Situation { name, limit, .. } = situation;
    if situation.is_multi_lock {
        let _leases = redlock.lock_all(resources).within(ms(*limit)).await?;
        report_win();
        return pending().await;
    }
    let lease = match limit {
        0 => redlock.lock(name).try_acquire().await?,
        _ => redlock.lock(name).within(ms(*limit)).await?,
    };
    report_win();
    keep(host, lease, pending()).await;
    Ok(())
}

fn check_durations(run: &Run, situation: &Situation, answers: &[&Answer]) {
    let overrun = match situation.outage {
        Outage::AllNodesHang => 0,
        Outage::None => longest_overrun(run, false),
        Outage::Minority | Outage::MinorityUntil(_) => longest_overrun(run, situation.is_short_lived),
    };
    for Answer { took, .. } in answers {
        if *took > situation.limit + overrun {
            let detail = format_args!("{took} ms, of {} and {overrun}", situation.limit);
            run.violation("a call has outlasted its limit", detail);
        }
    }
}

fn check_outcomes(run: &Run, situation: &Situation, answers: &[&Answer]) {
    let winners = Vec::from_iter(answers.iter().filter(|answer| answer.outcome.is_ok()));
    let must_win_within = time_to_win(run, situation);
    match (&winners[..], must_win_within) {
        ([], Some(_)) => run.violation("nobody has won a free lock", &situation.name),
        ([winner], Some(time)) if winner.took > time => {
            run.violation(
                "a free lock was won late",
                format_args!("{} ms of {time}", winner.took),
            );
        }
        ([] | [_], _) => {}
        _ => run.violation("too many winners", winners.len()),
    }
    for error in answers.iter().filter_map(|answer| answer.outcome.as_ref().err()) {
        let is_right = match error.kind() {
            "no_quorum" => situation.outage == Outage::AllNodesHang,
            "held" => !winners.is_empty() || is_held_for_undecided_multi_lock(run, situation, error, answers),
            "undecided" => must_win_within.is_none() && situation.outage != Outage::AllNodesHang,
            _ => false,
        };
        if !is_right {
            run.violation("a wrong answer", error);
        }
    }
}

/// Returns whether `held` is the one "held" that needs no winner (`docs/design/composite.md`): a multi-lock has had the resource, while it
/// stayed undecided on its other resource, for which no quorum is free.
fn is_held_for_undecided_multi_lock(
    run: &Run,
    situation: &Situation,
    held: &AcquireError,
    answers: &[&Answer],
) -> bool {
    let is_other_resource =
        matches!(held, AcquireError::Held { resource, .. } if **resource != situation.name);
    let has_outage = matches!(situation.outage, Outage::Minority | Outage::MinorityUntil(_));
    let is_undecided = |answer: &&Answer| matches!(answer.outcome, Err(AcquireError::Undecided { .. }));
    situation.is_multi_lock
        && is_other_resource
        && has_outage
        && needs_minority(run, situation)
        && answers.iter().any(is_undecided)
}

/// Returns whether the nodes outside of the minority have no free quorum for the resource with the stale keys.
fn needs_minority(run: &Run, situation: &Situation) -> bool {
    let voters = run.layout.voters(&situation.name);
    let is_free = |node: &&usize| !situation.stale.contains(node) && !run.layout.minority.contains(node);
    voters.iter().filter(is_free).count() <= voters.len() / 2
}

/// Returns the time within which one of the calls must win. `None` if no quorum of the nodes is free early enough.
fn time_to_win(run: &Run, situation: &Situation) -> Option<u64> {
    let needs_minority = needs_minority(run, situation);
    let free_after = match situation.outage {
        Outage::AllNodesHang => return None,
        Outage::Minority if needs_minority => return None,
        Outage::MinorityUntil(time) if needs_minority => time + BACK_OFFS,
        _ => 0,
    };
    let time = free_after + ROUND_TRIPS_TO_WIN * run.slowest_reply;
    let time_to_decide = match free_after {
        0 => run.layout.timeout(),
        _ => situation.limit + run.layout.timeout().min(2_000),
    };
    (time <= time_to_decide).then_some(time + BACK_OFFS)
}
