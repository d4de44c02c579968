//! Tests of split votes, in which several contenders have grants but none has a quorum (W3).

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::simulation::{Action, Fault, OwnerToken, Reply};
use quorlock::{AcquireError, Redlock};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::scripted::nodes::{Plan, ms, redlock, scripted_nodes, yes};
use crate::scripted::runs::{reseed, seeds};
use crate::scripted::waiting::crowd::{new_client, scattered};

/// Two contenders have two grants each. The fifth node could decide, but it hangs, and is not waited for.
#[tokio::test(start_paused = true)]
async fn hung_node_does_not_delay_split_vote() {
    let mut won = 0;
    for seed in 0..50 {
        reseed(seed);
        let servers = scattered(seed, 9_000..=11_000, Some(4));
        let clients: Vec<Redlock> = (0..3).map(|_| new_client(&servers)).collect();
        let started = Instant::now();
        let tries = clients.iter().map(|client| client.lock("job").try_acquire());
        let outcomes = join_all(tries).await;
        // The request timeout is three seconds.
        assert!(
            started.elapsed() < ms(500),
            "seed {seed}: {:?}",
            started.elapsed()
        );
        won += outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    }
    println!("{won} of 50");
    assert!((40..=50).contains(&won), "{won} of 50");
}

/// The votes are split repeatedly. Each time, the tie-break's winner needs nodes that other contenders have acquired meanwhile.
#[tokio::test(start_paused = true)]
async fn a_hung_node_does_not_keep_the_lock_from_its_contenders() {
    let (mut longest, mut together) = (Duration::ZERO, Duration::ZERO);
    let seeds = seeds(3, 20, 200);
    let runs = seeds.len() as u32;
    for seed in seeds {
        let servers = scattered(seed, 4_000..=6_000, Some(4));
        let started = Instant::now();
        let mut contenders = JoinSet::new();
        for number in 0..4 {
            let client = new_client(&servers);
            contenders.spawn(async move {
                for _ in 0..5 {
                    let lease = client
                        .lock("job")
                        .ttl(ms(10_000))
                        .forever()
                        .acquire()
                        .await
                        .unwrap();
                    sleep(ms(1)).await;
                    let _ = lease.release().await;
                }
                number
            });
        }
        contenders.join_all().await;
        longest = longest.max(started.elapsed());
        together += started.elapsed();
    }
    println!("20 grants: {:?}, {longest:?} at most", together / runs);
    // Without the silent node, it takes half a second at most.
    assert!(longest < ms(1_500), "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn a_split_vote_is_settled_in_the_same_attempt() {
    let mut settled = 0;
    let seeds = seeds(40, 200, 200);
    let runs = seeds.len();
    for seed in seeds {
        let servers = scattered(seed, 9_000..=11_000, None);
        let clients: Vec<Redlock> = (0..3).map(|_| new_client(&servers)).collect();
        let tries = clients.iter().map(|client| client.lock("job").try_acquire());
        let outcomes = join_all(tries).await;
        let won = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
        assert!(won <= 1, "seed {seed}");
        settled += won;
        for outcome in outcomes {
            match outcome {
                Ok(lease) => drop(lease.release().await),
                Err(error) => assert!(matches!(error, AcquireError::Held { .. }), "{error}"),
            }
        }
    }
    println!("{settled} of {runs}");
    assert!(settled > runs * 9 / 10, "{settled} of {runs}");
}

/// The first request may have set a key, so the validity starts before it (A5).
#[tokio::test(start_paused = true)]
async fn tie_break_winner_counts_from_its_first_request() {
    // Two contenders with larger owner tokens have one node each, and delete their keys.
    let mut is_given_back = false;
    let nodes = scripted_nodes(3, move |node, action| {
        let reply = match action {
            Action::Acquire { .. } if node > 0 && !is_given_back => {
                is_given_back = true;
                Reply::Held {
                    remaining: None,
                    holder: Some(OwnerToken::from(node as u128 + 1)),
                }
            }
            action => yes(action),
        };
        Plan::Answer(ms(100), Ok(reply))
    });
    let client = redlock(&nodes, Redlock::builder().simulated_owner_tokens(|| 1));
    let started = Instant::now();
    let lease = client.lock("job").ttl(ms(10_000)).try_acquire().await.unwrap();
    let acquires = nodes.iter().map(|node| node.calls().len());
    assert_eq!(
        acquires.collect::<Vec<_>>(),
        [1, 2, 2],
        "the votes were not split"
    );
    // The TTL less 1 % and 2 ms for clock drift.
    assert_eq!(lease.deadline(), (started + ms(9_898)).into_std());
}

/// One node is down. A rival has the second, and this client's deletion is on its way to the third.
#[tokio::test(start_paused = true)]
async fn own_key_that_is_being_deleted_makes_no_outage() {
    let (own, rival) = (OwnerToken::from(1), OwnerToken::from(u128::MAX));
    let started = Instant::now();
    let nodes = scripted_nodes(3, move |node, action| {
        let held = |holder| {
            let (remaining, holder) = (Some(ms(10_000)), Some(holder));
            Plan::Answer(ms(1), Ok(Reply::Held { remaining, holder }))
        };
        match (node, action) {
            (2, _) => Plan::Answer(ms(0), Err(Fault::Loading)),
            (1, Action::Release { .. }) => Plan::Answer(ms(500), Ok(yes(action))),
            (1, Action::Acquire { .. }) if (ms(10)..ms(50)).contains(&started.elapsed()) => held(own),
            (_, Action::Acquire { .. }) if started.elapsed() >= ms(10) => held(rival),
            _ => Plan::Answer(ms(1), Ok(yes(action))),
        }
    });
    let tokens = AtomicU64::new(1);
    let builder = Redlock::builder().simulated_owner_tokens(move || tokens.fetch_add(1, Relaxed).into());
    let client = redlock(&nodes, builder);
    drop(client.lock("job").try_acquire().await.unwrap());
    sleep(ms(10)).await;
    let error = client.lock("job").try_acquire().await.unwrap_err();
    assert!(error.is_held(), "{error}");
}
