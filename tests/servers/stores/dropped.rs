//! The examples' functions are dropped at each await, as at a timeout, a hangup or the loss of a lease.

use common::polled::polled;
use common::sqlx_pool::pool;
use tokio_postgres::Client;

use crate::stores::example::settle;
use crate::stores::{patterns, store, token, with_sqlx};

const OTHER_REQUEST: &str = "INSERT INTO payments (invoice, cents, fencing_token) VALUES (1, 1, 1)";

async fn committed_cents(observer: &Client) -> u64 {
    let sum = "SELECT coalesce(sum(cents), 0)::BIGINT FROM payments";
    let cents: i64 = observer.query_one(sum, &[]).await.unwrap().get(0);
    cents.try_into().unwrap()
}

#[tokio::test]
async fn begin_all_of_sqlx_leaves_no_open_transaction() {
    let (database, observer) = store().await;
    // With the second pair of tokens, the call rolls back.
    observer
        .batch_execute("INSERT INTO fences VALUES ('b', 5)")
        .await
        .unwrap();
    for tokens in [
        [("a", token(5)), ("b", token(5))],
        [("a", token(5)), ("b", token(4))],
    ] {
        for polls in 1.. {
            // A new connection has no prepared statements, so each round has the same awaits.
            let (pool, before) = (pool(&database).await, committed_cents(&observer).await);
            let outcome = polled(with_sqlx::begin_all(&pool, &tokens), polls).await;
            let is_admitted = outcome.map(|outcome| outcome.unwrap().is_some());
            sqlx::query(OTHER_REQUEST).execute(&pool).await.unwrap();
            assert_eq!(
                committed_cents(&observer).await,
                before + 1,
                "after {polls} polls"
            );
            pool.close().await;
            if let Some(is_admitted) = is_admitted {
                assert!(is_admitted == (tokens[1].1 == token(5)) && polls > tokens.len());
                break;
            }
        }
    }
}

#[tokio::test]
async fn begin_all_of_sqlx_leaves_the_queue_of_the_pool() {
    const READ_PID: &str = "SELECT pg_backend_pid()";
    let (database, observer) = store().await;
    let pool = pool(&database).await;
    let mut busy = pool.acquire().await.unwrap();
    let pid: i32 = sqlx::query_scalar(READ_PID).fetch_one(&mut *busy).await.unwrap();
    // The task also shows that the call can be spawned.
    let shared = pool.clone();
    let caller = tokio::spawn(async move {
        let resource = String::from("a");
        let tokens = [(resource.as_str(), token(5))];
        let call = with_sqlx::begin_all(&shared, &tokens);
        tokio::time::timeout(common::MOMENT, call).await.is_err()
    });
    assert!(caller.await.unwrap(), "the call has not waited");
    drop(busy);

    // The pool serves its callers in order, so a call that was still queued has had the connection by now.
    let _next = pool.acquire().await.unwrap();
    let read = "SELECT query FROM pg_stat_activity WHERE pid = $1";
    let last_statement: String = observer.query_one(read, &[&pid]).await.unwrap().get(0);
    assert_eq!(last_statement, READ_PID);
}

#[tokio::test]
async fn begin_all_of_tokio_postgres_leaves_no_open_transaction() {
    let (database, observer) = store().await;
    let (mut client, tokens) = (database.connect().await, [("a", token(5)), ("b", token(5))]);
    for polls in 1.. {
        let before = committed_cents(&observer).await;
        let outcome = polled(patterns::begin_all(&mut client, &tokens), polls).await;
        let has_ended = outcome.map(Result::unwrap).is_some();
        client.batch_execute(OTHER_REQUEST).await.unwrap();
        assert_eq!(
            committed_cents(&observer).await,
            before + 1,
            "after {polls} polls"
        );
        if has_ended {
            assert!(polls > 3);
            break;
        }
    }
}

#[tokio::test]
async fn a_retry_of_the_last_instalment_never_overpays() {
    let (database, mut next_holder) = store().await;
    let mut client = database.connect().await;
    let reset = "DELETE FROM payments; DELETE FROM fences; DELETE FROM invoices;
                 INSERT INTO invoices (id, status) VALUES (42, 'open')";
    for polls in 1.. {
        client.batch_execute(reset).await.unwrap();
        settle(&mut client, token(1)).await.unwrap();
        let outcome = polled(settle(&mut client, token(2)), polls).await;
        settle(&mut next_holder, token(3)).await.unwrap();
        assert_eq!(committed_cents(&client).await, 2000, "after {polls} polls");
        if let Some(outcome) = outcome {
            outcome.unwrap();
            assert!(polls > 5);
            break;
        }
    }
}
