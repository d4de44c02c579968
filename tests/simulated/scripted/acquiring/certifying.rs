//! Tests of how the nodes' counters become a fencing token (F2 to F4, F6).

use std::sync::Arc;
use std::time::Duration;

use quorlock::simulation::{Action, Fault, Reply};
use quorlock::{AcquireError, FencingToken, Lease, Redlock, RedlockBuilder, ReleaseOutcome};
use tokio::time::{Instant, sleep};

use crate::scripted::nodes::{Answer, Plan, ScriptedNode, Server, at_once, ms, redlock, scripted_nodes, yes};

const TTL: Duration = ms(1_000);
const REQUEST_TIMEOUT: Duration = ms(100);

fn token(value: u64) -> FencingToken {
    FencingToken::new(value).unwrap()
}

fn granted(counter: u64) -> Answer {
    Ok(Reply::Granted {
        counter: Some(token(counter)),
    })
}

fn raised(counter: u64) -> Answer {
    Ok(Reply::Raised {
        counter: token(counter),
    })
}

fn gone() -> Answer {
    Err(Fault::ConnectionLost { reason: "cut".into() })
}

/// Returns nodes that answer an acquire with `grants`, by node number, and a raise with `raise`.
fn counting(
    grants: Vec<Plan>,
    raise: impl FnMut(usize, FencingToken) -> Plan + Clone + Send + 'static,
) -> Vec<Arc<ScriptedNode>> {
    let mut raise = raise;
    scripted_nodes(grants.len(), move |node, action| match action {
        Action::Acquire { .. } => grants[node].clone(),
        Action::Raise { token } => raise(node, token),
        other => at_once(Ok(yes(other))),
    })
}

async fn attempt(client: &Redlock) -> Result<Lease, AcquireError> {
    let request = client.lock("job").ttl(TTL).node_budget(REQUEST_TIMEOUT);
    request.watchdog(false).try_acquire().await
}

fn raises(nodes: &[Arc<ScriptedNode>]) -> Vec<Vec<u64>> {
    let of = |node: &Arc<ScriptedNode>| node.calls().iter().filter_map(|call| call.raise()).collect();
    nodes.iter().map(of).collect()
}

#[tokio::test(start_paused = true)]
async fn equal_counters_need_one_round() {
    for nodes in 1..=5 {
        let nodes = counting(vec![at_once(granted(41)); nodes], |_, _| panic!("raised"));
        let lease = attempt(&redlock(&nodes, Redlock::builder())).await.unwrap();
        assert_eq!(lease.fencing_token(), Some(token(41)));
        assert!(nodes.iter().all(|node| node.calls().len() == 1));
    }
}

#[tokio::test(start_paused = true)]
async fn lagging_counters_are_raised_before_success() {
    let plans = vec![
        at_once(granted(7)),
        at_once(granted(3)),
        at_once(granted(5)),
        Plan::Never,
        Plan::Never,
    ];
    let nodes = counting(plans, |_, token| Plan::Answer(ms(20), raised(token.get())));
    let started = Instant::now();
    let lease = attempt(&redlock(&nodes, Redlock::builder())).await.unwrap();
    assert_eq!(lease.fencing_token(), Some(token(7)));
    assert_eq!(started.elapsed(), ms(20), "one more round trip");
    assert_eq!(raises(&nodes), [vec![], vec![7], vec![7], vec![], vec![]]);
    // The deadline counts from before the first round (A5).
    assert_eq!(lease.deadline(), (started + ms(988)).into_std());
}

#[tokio::test(start_paused = true)]
async fn matching_late_grant_completes_the_quorum() {
    let plans = vec![
        at_once(granted(7)),
        at_once(granted(3)),
        Plan::Answer(ms(30), granted(7)),
    ];
    let nodes = counting(plans, |_, _| Plan::Never);
    let started = Instant::now();
    let lease = attempt(&redlock(&nodes, Redlock::builder())).await.unwrap();
    assert_eq!(lease.fencing_token(), Some(token(7)));
    assert_eq!(started.elapsed(), ms(30));
}

#[tokio::test(start_paused = true)]
async fn late_higher_grant_counts_only_if_needed() {
    // Whether the node that is behind can be raised.
    for (obeys, issued) in [(true, 7), (false, 9)] {
        let plans = vec![
            at_once(granted(7)),
            at_once(granted(3)),
            Plan::Answer(ms(10), granted(9)),
        ];
        let nodes = counting(plans, move |node, token| match (node, obeys) {
            (1, false) => Plan::Answer(ms(20), gone()),
            _ => Plan::Answer(ms(20), raised(token.get())),
        });
        let lease = attempt(&redlock(&nodes, Redlock::builder())).await.unwrap();
        assert_eq!(lease.fencing_token(), Some(token(issued)));
        let first = if obeys { vec![] } else { vec![9] };
        assert_eq!(raises(&nodes), [first, vec![7], vec![]]);
    }
}

/// A node that does not reply in time does not count. The token grows if a larger one can be certified by a quorum (F2).
#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_answer_a_raise_does_not_count() {
    let plans = vec![
        at_once(granted(7)),
        at_once(granted(3)),
        Plan::Answer(ms(10), granted(9)),
    ];
    let nodes = counting(plans, |node, token| match node {
        1 => Plan::Never,
        _ => Plan::Answer(ms(5), raised(token.get())),
    });
    let started = Instant::now();
    let lease = attempt(&redlock(&nodes, Redlock::builder())).await.unwrap();
    assert_eq!(lease.fencing_token(), Some(token(9)));
    assert_eq!(started.elapsed(), REQUEST_TIMEOUT + ms(5));
}

#[tokio::test(start_paused = true)]
async fn uncertified_token_fails_and_is_cleaned_up() {
    let too_low = Ok(Reply::Raised { counter: token(6) });
    for (answer, has_quorum_answered) in [
        (at_once(Ok(Reply::Missing)), true),
        (at_once(Ok(Reply::Foreign)), true),
        (at_once(gone()), false),
        (at_once(too_low), false),
        (Plan::Never, false),
    ] {
        let plans = vec![at_once(granted(7)), at_once(granted(3)), at_once(gone())];
        let plan = answer.clone();
        let nodes = counting(plans, move |_, _| plan.clone());
        let client = redlock(&nodes, Redlock::builder());
        let error = attempt(&client).await.unwrap_err();
        match &error {
            AcquireError::Undecided { .. } => assert!(has_quorum_answered, "{answer:?}: {error}"),
            AcquireError::NoQuorum { .. } => assert!(!has_quorum_answered, "{answer:?}: {error}"),
            other => panic!("{other}"),
        }
        let votes = error.votes().unwrap();
        let second = votes.iter().nth(1).unwrap().answer.clone().unwrap();
        assert!(
            !matches!(second, Ok(Reply::Granted { .. })),
            "not the node's last answer: {votes}"
        );
        client.shutdown_within(Duration::MAX).await;
        for node in &nodes {
            assert!(node.calls().last().unwrap().is_release());
        }
    }
}

/// The lease's deadline also limits the round that raises counters (A5).
#[tokio::test(start_paused = true)]
async fn token_certified_after_deadline_is_rejected() {
    let request_timeout = ms(900);
    for (after, valid) in [(600, true), (900, false)] {
        let plans = vec![
            Plan::Answer(ms(300), granted(7)),
            Plan::Answer(ms(300), granted(3)),
            Plan::Never,
        ];
        let nodes = counting(plans, move |_, token| {
            Plan::Answer(ms(after), raised(token.get()))
        });
        let client = redlock(&nodes, Redlock::builder());
        let started = Instant::now();
        let request = client
            .lock("job")
            .ttl(TTL)
            .node_budget(request_timeout)
            .watchdog(false);
        match request.try_acquire().await {
            Ok(lease) => assert!(valid && lease.is_held()),
            Err(AcquireError::TooLate { .. }) => assert!(!valid),
            Err(other) => panic!("{other}"),
        }
        assert!(
            started.elapsed() <= ms(988),
            "the attempt went on beyond its deadline"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_without_a_counter_is_a_fault_of_the_node() {
    let plans = vec![at_once(Ok(Reply::Granted { counter: None })); 3];
    let nodes = counting(plans, |_, _| Plan::Never);
    let client = redlock(&nodes, Redlock::builder());
    let error = attempt(&client).await.unwrap_err();
    assert!(matches!(error, AcquireError::NoQuorum { .. }), "{error}");
    // The node may still have set the key, so it must be deleted there (A6).
    client.shutdown_within(Duration::MAX).await;
    assert!(nodes.iter().all(|node| node.calls().last().unwrap().is_release()));
    // With fencing off, it is a grant with a counter that is invalid.
    let nodes = counting(vec![at_once(granted(7)); 3], |_, _| Plan::Never);
    let client = redlock(&nodes, Redlock::builder().fencing(false));
    let error = attempt(&client).await.unwrap_err();
    assert!(matches!(error, AcquireError::NoQuorum { .. }), "{error}");
    let nodes = counting(vec![at_once(Ok(Reply::Granted { counter: None })); 3], |_, _| {
        Plan::Never
    });
    let client = redlock(&nodes, Redlock::builder().fencing(false));
    assert_eq!(attempt(&client).await.unwrap().fencing_token(), None);
}

/// If this counter were accepted, it would be copied to all nodes and exhaust the range of tokens (F5).
#[tokio::test(start_paused = true)]
async fn implausible_counter_fails_only_its_node() {
    let far = FencingToken::MAX.get() - 3;
    let plans = vec![at_once(granted(far)), at_once(granted(7)), at_once(granted(7))];
    let nodes = counting(plans, |_, _| panic!("raised"));
    let lease = attempt(&redlock(&nodes, Redlock::builder())).await.unwrap();
    assert_eq!(lease.fencing_token(), Some(token(7)));
    let first = lease.votes().iter().next().unwrap().answer.clone().unwrap();
    assert!(matches!(first, Err(Fault::Protocol { .. })), "{first:?}");
}

/// Late grants with smaller counters do not prolong the second round.
#[tokio::test(start_paused = true)]
async fn raise_round_is_bounded_by_request_timeout() {
    let late_grant = |after| Plan::Answer(ms(after), granted(3));
    let plans = vec![
        at_once(granted(7)),
        at_once(granted(3)),
        at_once(granted(3)),
        late_grant(60),
        late_grant(90),
    ];
    let nodes = counting(plans, |_, _| Plan::Never);
    let started = Instant::now();
    attempt(&redlock(&nodes, Redlock::builder())).await.unwrap_err();
    assert_eq!(started.elapsed(), REQUEST_TIMEOUT);
}

/// Attempts the lock on three nodes. The first grants 7, and the third follows `third`. The second grants 3, but only to the second copy
/// of the acquire, because its connection breaks (A8). Returns the token, and each node's raises.
async fn attempt_with_resend(
    builder: RedlockBuilder,
    third: Plan,
) -> (Result<u64, AcquireError>, Vec<Vec<u64>>) {
    let mut copies = 0;
    let nodes = scripted_nodes(3, move |node, action| match (node, action) {
        (0, Action::Acquire { .. }) => at_once(granted(7)),
        (1, Action::Acquire { .. }) => {
            copies += 1;
            Plan::Answer(ms(10), if copies == 1 { gone() } else { granted(3) })
        }
        (_, Action::Acquire { .. }) => third.clone(),
        (_, other) => at_once(Ok(yes(other))),
    });
    nodes[1].connect(1);
    let client = redlock(&nodes, builder);
    let reconnect = async {
        sleep(ms(5)).await;
        nodes[1].connect(2);
    };
    let (lease, ()) = tokio::join!(attempt(&client), reconnect);
    let acquires = nodes[1].calls().into_iter().filter(|call| call.is_acquire());
    assert_eq!(acquires.count(), 2, "the acquire was not resent");
    (
        lease.map(|lease| lease.fencing_token().unwrap().get()),
        raises(&nodes),
    )
}

/// The first copy may set the key again after another attempt has certified the same token there, so a cell proves nothing (F3).
#[tokio::test(start_paused = true)]
async fn node_with_resent_acquire_is_not_raised() {
    let (token, raises) = attempt_with_resend(Redlock::builder(), at_once(gone())).await;
    assert!(matches!(token, Err(AcquireError::NoQuorum { .. })), "{token:?}");
    assert!(raises.iter().all(Vec::is_empty), "{raises:?}");

    let (token, raises) = attempt_with_resend(Redlock::builder(), Plan::Answer(ms(50), granted(5))).await;
    assert_eq!(token.unwrap(), 7, "a slower node can take its place");
    assert_eq!(raises, [vec![], vec![], vec![7]]);
}

/// The raise of a counter key returns its exact value, which shows whether another attempt has counted in between.
#[tokio::test(start_paused = true)]
async fn counter_key_is_raised_after_resent_acquire() {
    let builder = Redlock::builder().counter_retention(Duration::MAX);
    let (token, raises) = attempt_with_resend(builder, at_once(gone())).await;
    assert_eq!(token.unwrap(), 7);
    assert_eq!(raises, [vec![], vec![7], vec![]]);
}

/// Returns servers with these counter keys. Each is `apart` milliseconds further away than the one before.
fn servers<const N: usize>(counters: [u64; N], apart: u64) -> Vec<Arc<Server>> {
    servers_with(Server::set_counter, counters, apart)
}

fn servers_with<const N: usize>(
    set: fn(&Server, &str, u64),
    counters: [u64; N],
    apart: u64,
) -> Vec<Arc<Server>> {
    let server = |(number, counter)| {
        let server = Server::new(number, move || ms(1 + apart * number as u64));
        set(&server, "quorlock:job", counter);
        server
    };
    counters.into_iter().enumerate().map(server).collect()
}

fn counters(servers: &[Arc<Server>]) -> Vec<FencingToken> {
    let counter = |server: &Arc<Server>| server.counter("quorlock:job").unwrap();
    servers.iter().map(counter).collect()
}

/// Counters that are below the current time are all set to it, so they agree after one grant (F1, F4).
#[tokio::test(start_paused = true)]
async fn a_grant_makes_all_counters_equal() {
    let servers = servers_with(Server::set_cell, [7, 3, 9, 8, 1], 3);
    assert_grant_equalises(&servers, Redlock::builder(), 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_grant_makes_all_counter_keys_equal() {
    let builder = Redlock::builder().counter_retention(Duration::MAX);
    assert_grant_equalises(&servers([7, 3, 9, 8, 1], 3), builder, 0).await;
}

/// Plain commands move the cell and then find the counter key. The script repeats the acquire, and counts once more (A10).
#[tokio::test(start_paused = true)]
async fn a_repeated_grant_makes_all_counters_equal() {
    assert_grant_equalises(&servers([7, 3, 9, 8, 1], 3), Redlock::builder(), 1).await;
}

/// Asserts that one grant, without a raise, sets the token and all counters to the time plus `repeats`.
async fn assert_grant_equalises(servers: &[Arc<Server>], builder: RedlockBuilder, repeats: u64) {
    let client = redlock(servers, builder);
    let time = servers[0].with_keyspace(|keyspace| token(keyspace.now as u64 + repeats));
    let lease = client.lock("job").acquire().await.unwrap();
    assert_eq!(lease.fencing_token(), Some(time));
    sleep(ms(100)).await;
    lease.extend().await.unwrap();
    assert_eq!(
        lease.fencing_token(),
        Some(time),
        "an extension changed the token"
    );
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    client.shutdown_within(Duration::MAX).await;
    assert_eq!(counters(servers), [time; 5]);
    assert!(servers.iter().all(|server| server.raised() == 0));
}

/// Counters that are above the current time are only incremented. They agree again once the time has passed them (F1, F5).
#[tokio::test(start_paused = true)]
async fn high_counters_converge_when_time_passes_them() {
    let ahead = servers([1], 0)[0].with_keyspace(|keyspace| keyspace.now as u64) + 1_000_000;
    let servers = servers([4, 2, 20].map(|more| ahead + more), 10);
    let client = redlock(&servers, Redlock::builder());
    let lease = client.lock("job").acquire().await.unwrap();
    assert_eq!(lease.fencing_token(), Some(token(ahead + 5)));
    sleep(ms(100)).await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    sleep(ms(1_000)).await;
    assert_eq!(counters(&servers), [5, 5, 21].map(|more| token(ahead + more)));
    let lease = client.lock("job").acquire().await.unwrap();
    sleep(ms(100)).await;
    assert_eq!(counters(&servers), [lease.fencing_token().unwrap(); 3]);
}
