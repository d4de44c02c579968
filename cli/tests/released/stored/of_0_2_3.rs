//! The data of 0.2.3.

use serde_json::{Value, json};

use super::Stored;
use crate::released::{ends, tell, value};
use crate::support::{Running, eventually, json, with};

/// Returns the name and the kind of each waiter, oldest first.
async fn waiters(stored: &Stored, resource: &str) -> Value {
    let shown = json(&stored.urls(), &["show", resource]).await;
    let waiters = shown["waiters"].as_array().unwrap().iter();
    waiters
        .map(|waiter| json!([waiter["client"]["name"], waiter["kind"]]))
        .collect()
}

#[tokio::test]
async fn reads_queue_and_drops_its_dead_waiters() {
    let stored = Stored::start(&["0.2.3/queues.keys"]).await;
    assert_eq!(
        waiters(&stored, "deploy").await,
        json!([["first", "writer"], ["second", "reader"]])
    );
    ends(&stored.urls(), "run --wait 30s deploy -- true", 0).await;
    assert_eq!(value(stored.node(), "quorlock:deploy#queue#views").await, "");
}

#[tokio::test]
async fn waiter_joins_stored_queue() {
    let stored = Stored::start(&["0.2.3/queues.keys"]).await;
    // The stored waiter must seem alive, or the new one would drop it (W12).
    let client = redis::Client::open(stored.node().direct_url()).unwrap();
    let mut inbox = client.get_async_pubsub().await.unwrap();
    inbox.subscribe("quorlock:a7e10ddbdb#client#free").await.unwrap();
    let words = "run --name today --permits 1 --wait forever exports -- true";
    let _waiter = Running::start(with(&stored.urls(), &Vec::from_iter(words.split(' '))));
    eventually("the new waiter is behind the stored waiter", async || {
        waiters(&stored, "exports").await == json!([["third", "permit"], ["today", "permit"]])
    })
    .await;
}

#[tokio::test]
async fn reads_handle_of_name_with_control_character() {
    let stored = Stored::start(&["0.2.3/queues.keys"]).await;
    let handle = stored.filled_in(stored.node(), "0.2.3/handles.txt").await;
    // A line of a fixture cannot have this key.
    let (key, owner) = ("quorlock:two\nlines", "01a2c5aa-eb6b-7a7a-995a-a50400252845");
    tell(stored.node(), &["SET", key, owner, "PX", "60000"]).await;
    ends(&stored.urls(), &format!("release {}", handle.trim()), 0).await;
    assert_eq!(value(stored.node(), key).await, "");
}
