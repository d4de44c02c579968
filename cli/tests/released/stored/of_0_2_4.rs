//! The data of 0.2.4.

use futures_util::StreamExt;
use tokio::time::timeout;

use super::Stored;
use crate::released::{ends, value};
use crate::support::{PATIENCE, Running, eventually, holder, json, with};

async fn notes_of_permits(stored: &Stored) -> Vec<String> {
    let shown = json(&stored.urls(), &["show", "exports"]).await;
    let sharers = shown["sharers"].as_array().unwrap().iter();
    let mut notes = Vec::from_iter(sharers.map(|sharer| sharer["note"].as_str().unwrap().to_owned()));
    notes.sort();
    notes
}

/// Holds `job` after waiting for it. Only a client that has met others looks for parked requests (W10).
async fn holder_that_has_waited(urls: &[String]) -> Running {
    let mut first = holder(urls, "job").await;
    let mut second = Running::start(with(
        urls,
        &["--json", "run", "--wait", "forever", "job", "--", "cat"],
    ));
    eventually("the second client waits", async || {
        json(urls, &["show", "job"]).await["waiters"][0].is_object()
    })
    .await;
    first.close_input();
    first.end().await;
    second.event("started").await;
    second
}

#[tokio::test]
async fn reads_notes() {
    let stored = Stored::start(&["0.2.4/notes.keys"]).await;
    assert_eq!(json(&stored.urls(), &["show", "deploy"]).await["note"], "build 7");
    assert_eq!(notes_of_permits(&stored).await, ["export 1", "export 2"]);
}

#[tokio::test]
async fn new_note_joins_stored_note() {
    let stored = Stored::start(&["0.2.4/notes.keys"]).await;
    let handle = stored.filled_in(stored.node(), "0.2.4/handles.txt").await;
    ends(&stored.urls(), &format!("release {}", handle.trim()), 0).await;
    ends(&stored.urls(), "acquire --permits 2 --note today exports", 0).await;
    assert_eq!(notes_of_permits(&stored).await, ["export 2", "today"]);
}

#[tokio::test]
async fn reads_head_start() {
    let stored = Stored::start(&["0.2.4/notes.keys"]).await;
    stored.add(stored.node(), "0.2.4/parked.keys").await;
    let shown = json(&stored.urls(), &["show", "job"]).await;
    assert_eq!(shown["waiters"][0]["client"]["name"], "urgent");
    assert_eq!(shown["waiters"][0]["has_head_start"], true);
}

#[tokio::test]
async fn release_executes_parked_request() {
    let stored = Stored::start(&["0.2.4/notes.keys"]).await;
    let mut holder = holder_that_has_waited(&stored.urls()).await;
    // P4: a node grants nothing to a waiter that does not listen.
    let waiter = redis::Client::open(stored.node().url()).unwrap();
    let mut inbox = waiter.get_async_pubsub().await.unwrap();
    inbox.subscribe("quorlock:a71a03e5c8#client#free").await.unwrap();
    stored.add(stored.node(), "0.2.4/parked.keys").await;

    holder.close_input();
    let (code, said) = holder.end().await;
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(
        value(stored.node(), "quorlock:job").await,
        "01a2cac1-8bc1-7a71-a80f-9720009fb93f"
    );

    let messages = inbox
        .on_message()
        .map(|message| message.get_payload::<String>().unwrap());
    let mut messages = messages.filter(|message| std::future::ready(!message.is_empty()));
    let grant = timeout(PATIENCE, messages.next()).await.unwrap().unwrap();
    let counter = grant.strip_prefix("h000000a45b6cdc0b8b5468").expect(&grant);
    assert!(counter.parse::<u64>().unwrap() > stored.now_ms * 1_000, "{grant}");
}
