//! Tests of a single attempt: its outcome, how early that is decided, and the clean-up of its keys.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use quorlock::simulation::{Action, Fault, Reply};
use quorlock::{AcquireError, Drift, Lease, Redlock, ReleaseOutcome};
use tokio::time::Instant;

use crate::scripted::nodes::{Answer, Plan, ScriptedNode, at_once, ms, redlock, scripted_nodes, yes};
use crate::scripted::runs::{one_in, size};

const TTL: Duration = ms(10_000);
const REQUEST_TIMEOUT: Duration = ms(1_000);
/// The last attempt begins when the timeout ends, and may give a hung node a tenth of a timeout.
const UNDECIDED_AFTER: RangeInclusive<Duration> = REQUEST_TIMEOUT..=ms(1_110);

fn held() -> Answer {
    Ok(Reply::Held {
        remaining: Some(ms(500)),
        holder: None,
    })
}

/// Returns a fault after which the request was certainly not executed.
fn refused() -> Answer {
    Err(Fault::OutOfMemory)
}

fn lost() -> Answer {
    Err(Fault::ConnectionLost {
        reason: "reset".into(),
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behaviour {
    Grant,
    Hold,
    Refuse,
    Lose,
    Never,
}

const ALL: [Behaviour; 5] = [
    Behaviour::Grant,
    Behaviour::Hold,
    Behaviour::Refuse,
    Behaviour::Lose,
    Behaviour::Never,
];

impl Behaviour {
    fn plan(self, action: Action, after: Duration) -> Plan {
        match self {
            Behaviour::Grant => Plan::Answer(after, Ok(yes(action))),
            Behaviour::Hold => Plan::Answer(after, held()),
            Behaviour::Refuse => Plan::Answer(after, refused()),
            Behaviour::Lose => Plan::Answer(after, lost()),
            Behaviour::Never => Plan::Never,
        }
    }

    fn may_hold(self) -> bool {
        matches!(self, Behaviour::Grant | Behaviour::Lose | Behaviour::Never)
    }
}

fn worlds(nodes: usize) -> impl Iterator<Item = Vec<Behaviour>> {
    (0..ALL.len().pow(nodes as u32)).map(move |world| {
        (0..nodes)
            .map(|node| ALL[world / ALL.len().pow(node as u32) % ALL.len()])
            .collect()
    })
}

#[derive(Debug, PartialEq, Eq)]
enum End {
    Won,
    Held,
    Undecided,
    NoQuorum,
}

/// Returns the expected outcome, its time, and the nodes that have replied by then. Replies come in `order`, one each millisecond, until
/// the rest cannot change the outcome. A failed attempt is reported as "held" only if a quorum has refused it.
fn expected(world: &[Behaviour], order: &[usize]) -> (End, Duration, Vec<usize>) {
    let quorum = world.len() / 2 + 1;
    let (mut yes, mut no, mut faults) = (0, 0, 0);
    let mut heard = Vec::new();
    for (moment, node) in order.iter().enumerate() {
        match world[*node] {
            Behaviour::Grant => yes += 1,
            Behaviour::Hold => no += 1,
            Behaviour::Refuse | Behaviour::Lose => faults += 1,
            Behaviour::Never => continue,
        }
        heard.push(*node);
        let at = ms(moment as u64 + 1);
        if yes >= quorum {
            return (End::Won, at, heard);
        }
        if no >= quorum {
            return (End::Held, at, heard);
        }
        if world.len() - faults < quorum {
            return (End::NoQuorum, at, heard);
        }
    }
    // When the request times out, nodes that have not replied count as failed.
    let end = if yes + no >= quorum {
        End::Undecided
    } else {
        End::NoQuorum
    };
    (end, REQUEST_TIMEOUT, heard)
}

fn end_of(outcome: &Result<Lease, AcquireError>) -> End {
    match outcome {
        Ok(_) => End::Won,
        Err(AcquireError::Held { .. }) => End::Held,
        Err(AcquireError::Undecided { .. }) => End::Undecided,
        Err(AcquireError::NoQuorum { .. }) => End::NoQuorum,
        Err(other) => panic!("{other}"),
    }
}

async fn attempt(redlock: &Redlock) -> Result<Lease, AcquireError> {
    let request = redlock.lock("job").ttl(TTL).node_budget(REQUEST_TIMEOUT);
    request.watchdog(false).try_acquire().await
}

/// Returns nodes that answer in `order`, one each millisecond, and confirm a release at the third try.
fn world_of(world: &[Behaviour], order: &[usize]) -> Vec<Arc<ScriptedNode>> {
    (0..world.len())
        .map(|node| {
            let does = world[node];
            let place = order.iter().position(|other| *other == node).unwrap();
            let mut releases = 0;
            ScriptedNode::new(node, move |action| match action {
                Action::Acquire { .. } | Action::Raise { .. } => does.plan(action, ms(place as u64 + 1)),
                Action::Extend { .. }
                | Action::Heal { .. }
                | Action::Mark { .. }
                | Action::Announce(_)
                | Action::Proclaim { .. } => {
                    unreachable!("no lease is held for long, and no process waits")
                }
                Action::Release { .. } => {
                    releases += 1;
                    match releases {
                        1 => Plan::Never,
                        2 => at_once(lost()),
                        _ => at_once(Ok(Reply::Released { notified: false })),
                    }
                }
            })
        })
        .collect()
}

async fn check(world: &[Behaviour], order: &[usize]) {
    let nodes = world_of(world, order);
    let redlock = redlock(&nodes, Redlock::builder());
    let started = Instant::now();
    let outcome = attempt(&redlock).await;
    let (end, after, heard) = expected(world, order);
    if end == End::Undecided {
        return check_undecided(world, &nodes, redlock, outcome, started).await;
    }
    let seen = (end_of(&outcome), started.elapsed());
    assert_eq!(seen, (end, after), "{world:?} in order {order:?}");
    drop(outcome);
    redlock.shutdown_within(Duration::MAX).await;
    assert!(
        started.elapsed() < TTL,
        "{world:?}: the clean-up waited for the expiry"
    );
    for (number, node) in nodes.iter().enumerate() {
        let calls = node.calls();
        assert!(calls[0].is_acquire() && calls[1..].iter().all(|call| call.is_release()));
        assert!(calls.iter().all(|call| call.owner == calls[0].owner));
        // A node that had not replied before the verdict may have the key, whatever it replies later.
        let must = !heard.contains(&number) || world[number].may_hold();
        let releases = if must { 3 } else { 0 };
        assert_eq!(
            calls.len() - 1,
            releases,
            "{world:?} in order {order:?}: node {number}"
        );
    }
}

/// A split vote is repeated for a whole request timeout, and each of its attempts is cleaned up.
async fn check_undecided(
    world: &[Behaviour],
    nodes: &[Arc<ScriptedNode>],
    redlock: Redlock,
    outcome: Result<Lease, AcquireError>,
    started: Instant,
) {
    assert_eq!(end_of(&outcome), End::Undecided, "{world:?}");
    assert!(
        UNDECIDED_AFTER.contains(&started.elapsed()),
        "{world:?}: {:?}",
        started.elapsed()
    );
    redlock.shutdown_within(Duration::MAX).await;
    assert!(
        started.elapsed() < TTL,
        "{world:?}: the clean-up waited for the expiry"
    );
    for (node, _) in nodes.iter().zip(world).filter(|(_, does)| does.may_hold()) {
        let calls = node.calls();
        for acquire in calls.iter().filter(|call| call.is_acquire()) {
            let last = calls.iter().rfind(|call| call.owner == acquire.owner);
            assert!(last.unwrap().is_release(), "{world:?}");
        }
    }
}

fn orders(nodes: usize) -> Vec<Vec<usize>> {
    if nodes == 0 {
        return vec![vec![]];
    }
    let mut all = Vec::new();
    for shorter in orders(nodes - 1) {
        for place in 0..=shorter.len() {
            let mut order = shorter.clone();
            order.insert(place, nodes - 1);
            all.push(order);
        }
    }
    all
}

#[tokio::test(start_paused = true)]
async fn all_replies_of_up_to_three_nodes_in_all_orders() {
    for nodes in 1..=3 {
        for world in worlds(nodes) {
            for order in orders(nodes) {
                check(&world, &order).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn all_replies_of_four_and_five_nodes() {
    let mut is_chosen = one_in(7, 1);
    for nodes in 4..=5 {
        let orders = orders(nodes);
        for (number, world) in worlds(nodes).enumerate().filter(|_| is_chosen()) {
            // Each combination of replies gets one order. Together, they cover all orders.
            check(&world, &orders[number % orders.len()]).await;
        }
    }
}

/// The attempt is lost before the last reply, but only that reply shows the holder.
#[tokio::test(start_paused = true)]
async fn another_library_s_quorum_is_found_in_all_orders() {
    use Behaviour::{Grant, Hold, Refuse};
    for order in orders(5) {
        check(&[Refuse, Hold, Hold, Hold, Grant], &order).await;
    }
}

#[tokio::test(start_paused = true)]
async fn hung_minority_adds_no_delay() {
    let mut is_chosen = one_in(7, 1);
    for nodes in 1..=5 {
        let quorum = nodes / 2 + 1;
        for world in worlds(nodes).filter(|_| nodes < 5 || is_chosen()) {
            let plan = world.clone();
            let nodes = scripted_nodes(nodes, move |node, action| match action {
                Action::Acquire { .. } => plan[node].plan(action, Duration::ZERO),
                other => at_once(Ok(yes(other))),
            });
            let redlock = redlock(&nodes, Redlock::builder());
            let started = Instant::now();
            let outcome = attempt(&redlock).await;
            let count = |does| world.iter().filter(|other| **other == does).count();
            let (granted, silent) = (count(Behaviour::Grant), count(Behaviour::Never));
            assert_eq!(outcome.is_ok(), granted >= quorum, "{world:?}");
            // A hung node delays the attempt only if its reply could change the outcome, including the choice between "held" and "no
            // quorum".
            let answered = granted + count(Behaviour::Hold);
            let failed = world.len() - answered - silent;
            let (end, took) = if granted >= quorum {
                (End::Won, Duration::ZERO..=Duration::ZERO)
            } else if count(Behaviour::Hold) >= quorum {
                (End::Held, Duration::ZERO..=Duration::ZERO)
            } else if answered >= quorum {
                (End::Undecided, UNDECIDED_AFTER)
            } else if world.len() - failed < quorum {
                (End::NoQuorum, Duration::ZERO..=Duration::ZERO)
            } else {
                (End::NoQuorum, REQUEST_TIMEOUT..=REQUEST_TIMEOUT)
            };
            assert!(
                took.contains(&started.elapsed()),
                "{world:?}: {:?}",
                started.elapsed()
            );
            assert_eq!(end_of(&outcome), end, "{world:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn deletion_is_retried_until_the_key_expires() {
    let nodes = scripted_nodes(3, |_, action| match action {
        Action::Release { .. } => at_once(lost()),
        other => at_once(Ok(yes(other))),
    });
    let redlock = redlock(&nodes, Redlock::builder());
    let started = Instant::now();
    drop(attempt(&redlock).await.unwrap());
    redlock.shutdown_within(Duration::MAX).await;
    // The key is set at most one request timeout after the acquire was sent (A9).
    assert_eq!(started.elapsed(), TTL + REQUEST_TIMEOUT);
    for node in nodes {
        let calls = node.calls();
        assert!(calls.len() > 10, "only {} deletions", calls.len() - 1);
        assert!(calls.len() < 100, "{} deletions: too many", calls.len() - 1);
    }
}

#[tokio::test(start_paused = true)]
async fn late_quorum_fails_and_is_cleaned_up() {
    let ttl = ms(100);
    // After subtracting 1 % and 2 ms for clock drift, 97 ms are left.
    for (after, valid) in [(96, true), (97, false), (98, false)] {
        let nodes = scripted_nodes(3, move |_, action| match action {
            Action::Acquire { .. } => Plan::Answer(ms(after), Ok(yes(action))),
            other => at_once(Ok(yes(other))),
        });
        let redlock = redlock(&nodes, Redlock::builder());
        let started = Instant::now();
        let request = redlock.lock("job").ttl(ttl).node_budget(ms(99)).watchdog(false);
        match request.try_acquire().await {
            Ok(lease) => {
                assert!(valid && lease.is_held());
                assert_eq!(lease.deadline(), (started + ms(97)).into_std());
            }
            Err(AcquireError::TooLate { votes, .. }) => {
                assert!(!valid && votes.yes() >= 2);
            }
            Err(other) => panic!("{other}"),
        }
        redlock.shutdown_within(Duration::MAX).await;
        for node in nodes {
            assert!(
                node.calls().iter().any(|call| call.is_release()),
                "after {after} ms"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_deadline_counts_from_the_send_minus_drift() {
    for (drift, believable) in [
        (Drift::default(), ms(10_000 - 102)),
        (Drift::from_ppm(0, Duration::ZERO), ms(10_000)),
        (Drift::from_ppm(500_000, ms(1)), ms(4_999)),
    ] {
        let nodes = scripted_nodes(5, |node, action| {
            Plan::Answer(ms(100 + 100 * node as u64), Ok(yes(action)))
        });
        let redlock = redlock(&nodes, Redlock::builder().drift(drift));
        let started = Instant::now();
        let lease = attempt(&redlock).await.unwrap();
        assert_eq!(started.elapsed(), ms(300), "the third of five");
        assert_eq!(lease.deadline(), (started + believable).into_std());
        assert_eq!(lease.votes().outstanding(), 2);
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_sleeps_after_the_last_attempt() {
    for limit in [0, 1, 10, 25, 333] {
        let nodes = scripted_nodes(3, |_, action| match action {
            Action::Acquire { .. } => at_once(held()),
            other => at_once(Ok(yes(other))),
        });
        let redlock = redlock(&nodes, Redlock::builder());
        let started = Instant::now();
        let request = redlock.lock("job").within(ms(limit));
        let error = request.acquire().await.unwrap_err();
        let AcquireError::Held { attempts, waited, .. } = error else {
            panic!("{error}")
        };
        let calls = nodes[0].calls();
        let acquires: Vec<_> = calls.iter().filter(|call| call.is_acquire()).collect();
        assert_eq!(acquires.len(), attempts as usize);
        assert_eq!((waited, started.elapsed()), (ms(limit), ms(limit)));
        assert_eq!(acquires.last().unwrap().at, started + ms(limit));
        // Attempts are at least 10 ms apart, except for the last one (W4).
        for pair in acquires.windows(2).rev().skip(1) {
            assert!(pair[1].at - pair[0].at >= ms(10));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn each_attempt_has_a_token_of_its_own() {
    let nodes = scripted_nodes(1, |_, action| match action {
        Action::Acquire { .. } => at_once(held()),
        other => at_once(Ok(yes(other))),
    });
    let redlock = redlock(&nodes, Redlock::builder());
    let _ = redlock.lock("job").within(ms(5_000)).acquire().await;
    let calls = nodes[0].calls();
    let tokens: std::collections::HashSet<_> = calls.iter().map(|call| call.owner).collect();
    assert!(calls.len() > 10 && tokens.len() == calls.len());
}

#[tokio::test(start_paused = true)]
async fn forever_waits_for_holder_but_not_outage() {
    let nodes = scripted_nodes(3, |_, _| {
        at_once(Err(Fault::Disconnected {
            reason: "gone".into(),
        }))
    });
    let outage = redlock(&nodes, Redlock::builder().guard_window(ms(60_000)));
    for (ttl, wait_time) in [(ms(1_000), ms(10_000)), (ms(60_000), ms(60_000))] {
        let started = Instant::now();
        let error = outage.lock("job").ttl(ttl).forever().acquire().await.unwrap_err();
        assert!(matches!(error, AcquireError::NoQuorum { .. }), "{error}");
        assert!(started.elapsed() >= wait_time && started.elapsed() < wait_time + ms(1_000));
    }

    // The holder stays much longer than an outage may last. With two of five nodes down, a single "held" decides an attempt.
    let until = Instant::now() + ms(size(300_000, 3_600_000, 3_600_000));
    let nodes = scripted_nodes(5, move |node, action| match action {
        Action::Acquire { .. } if node >= 3 => at_once(Err(Fault::Disconnected {
            reason: "gone".into(),
        })),
        Action::Acquire { .. } if Instant::now() < until => at_once(held()),
        other => at_once(Ok(yes(other))),
    });
    let busy = redlock(&nodes, Redlock::builder());
    let lease = busy.lock("job").forever().acquire().await.unwrap();
    assert!(Instant::now() >= until);
    drop(lease);
}

/// The restart guard is not an outage: the nodes reply, and report when they will grant locks again.
#[tokio::test(start_paused = true)]
async fn forever_outwaits_the_restart_guard() {
    let restarted = Instant::now();
    let votes_from = ms(45_000);
    let nodes = scripted_nodes(3, move |_, action| {
        let ago = restarted.elapsed();
        at_once(match action {
            Action::Acquire { .. } if ago < votes_from => Err(Fault::Restarted {
                ago,
                remaining: votes_from - ago,
            }),
            action => Ok(yes(action)),
        })
    });
    let redlock = redlock(&nodes, Redlock::builder());
    let lease = redlock.lock("job").ttl(TTL).forever().acquire().await;
    assert!(lease.is_ok(), "{lease:?}");
}
