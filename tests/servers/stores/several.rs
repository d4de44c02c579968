//! One transaction under the locks of two resources, with both client libraries.

use common::sqlx_pool::pool;
use quorlock::FencingToken;

use crate::stores::patterns::{FENCE, begin, begin_all};
use crate::stores::{blocked, is_stale, pid, store, token, with_sqlx};

const GUARDS: &str = "SELECT fencing_token FROM fences ORDER BY resource";
const NO_TOKEN: &str = "SELECT 0::BIGINT";

#[tokio::test]
async fn one_stale_token_rejects_whole_transaction() {
    let (_database, mut client) = store().await;
    let first = begin_all(&mut client, &[("a", token(5)), ("b", token(70))]).await;
    first.unwrap().commit().await.unwrap();
    assert!(is_stale(
        begin_all(&mut client, &[("a", token(6)), ("b", token(69))]).await
    ));
    let rows = client.query(GUARDS, &[]).await.unwrap();
    let guards: Vec<FencingToken> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(guards, [token(5), token(70)]);
    client
        .query_one(NO_TOKEN, &[])
        .await
        .unwrap()
        .try_get::<_, FencingToken>(0)
        .unwrap_err();
}

#[tokio::test]
async fn different_resource_order_does_not_deadlock() {
    let (database, observer) = store().await;
    let (mut older, mut newer) = (database.connect().await, database.connect().await);
    let half_way = begin(&mut older, "a", token(1)).await.unwrap();
    let (waiter, tokens) = (pid(&newer).await, [("b", token(2)), ("a", token(2))]);
    let (began, ()) = tokio::join!(begin_all(&mut newer, &tokens), async {
        blocked(&observer, waiter).await;
        half_way.query_one(FENCE, &[&"b", &token(1)]).await.unwrap();
        half_way.commit().await.unwrap();
    });
    assert!(!is_stale(began));
}

#[tokio::test]
async fn sqlx_refuses_a_stale_token_too() {
    let (database, _client) = store().await;
    let pool = &pool(&database).await;
    let first = with_sqlx::begin_all(pool, &[("a", token(5)), ("b", token(70))]).await;
    first.unwrap().unwrap().commit().await.unwrap();
    assert!(
        with_sqlx::begin_all(pool, &[("a", token(6)), ("b", token(69))])
            .await
            .unwrap()
            .is_none()
    );
    let guards: Vec<FencingToken> = sqlx::query_scalar(GUARDS).fetch_all(pool).await.unwrap();
    assert_eq!(guards, [token(5), token(70)]);
    sqlx::query_scalar::<_, FencingToken>(NO_TOKEN)
        .fetch_one(pool)
        .await
        .unwrap_err();
}
