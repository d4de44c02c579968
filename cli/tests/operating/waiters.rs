//! Who waits for a lock.

use serde_json::{Value, json};

use crate::support::{Running, eventually, finish, holder, json, on_all, text, with};
use crate::testbed;

const QUEUE: &str = "quorlock:job#queue#views";

/// Returns the entry of a client that arrived `second` seconds after 2020 began.
fn entry(client: u64, second: u64, kind: &str) -> String {
    format!(" {client:010x}000001{}000000{kind}05-", 1_577_836_800 + second)
}

/// Returns a queue of writers.
pub(super) fn queue(length: u64) -> String {
    let entries: String = (1..=length).map(|client| entry(client, client, "w00")).collect();
    format!("1;{entries}")
}

/// Returns the value at this JSON pointer for each waiter.
fn of_waiters(lock: &Value, pointer: &str) -> Value {
    let waiters = lock["waiters"].as_array().unwrap().iter();
    waiters
        .map(|waiter| waiter.pointer(pointer).unwrap().clone())
        .collect()
}

async fn printed(urls: &[String], arguments: &[&str]) -> String {
    text(&finish(with(urls, arguments)).await.stdout)
}

fn run(urls: &[String], options: &[&str]) -> Running {
    Running::start(with(urls, &[&["run"], options, &["--", "cat"]].concat()))
}

#[tokio::test]
async fn waiters_on_a_quorum_are_shown_oldest_first() {
    let testbed = testbed().await;
    let urls = &testbed.urls();
    let _held = holder(urls, "job").await;
    let (stale, writer, reader) = (entry(9, 0, "w00"), entry(3, 1, "w00"), entry(2, 2, "r00"));
    let turn = " 00000000030000011577836800000000";
    let queues = [
        format!("1;{stale}{writer}{reader}"),
        format!("1{turn};{writer}{reader}{}", entry(1, 3, "p07")),
        format!("1;{writer}{}", entry(1, 4, "p07")),
    ];
    for (node, queue) in testbed.nodes().iter().zip(&queues) {
        node.command(&["SET", QUEUE, queue]).await.unwrap();
    }
    let shown = json(urls, &["show", "job"]).await;
    assert_eq!(of_waiters(&shown, "/kind"), json!(["writer", "reader", "permit"]));
    assert_eq!(shown["waiters"][2]["client"]["since"], "2020-01-01T00:00:04.000Z");
    assert_eq!(json(urls, &["locks"]).await["waiters"], shown["waiters"]);
    assert_eq!(
        json(urls, &["top"]).await["locks"][0]["waiters"],
        shown["waiters"]
    );
    let said = printed(urls, &["show", "job"]).await;
    assert!(
        said.contains("; 3 waiters, next is client 0000000003, since 2020-01-01T00:00:01Z ("),
        "{said}"
    );
    assert!(
        said.contains("\n  waiter 2 (reader): client 0000000002, since 2020-01-01T00:00:02Z ("),
        "{said}"
    );
}

#[tokio::test]
async fn full_queues_are_listed_and_their_text_is_short() {
    let testbed = testbed().await;
    let urls = &testbed.urls();
    let mut named = run(urls, &["--json", "--name", "red\u{1b}[31m", "job"]);
    named.event("started").await;
    let named = &json(urls, &["show", "job"]).await["holder"];
    let id = named["client"].as_str().unwrap();
    let full = queue(1_024)
        .replace(" 0000000001000001", &format!(" {id}000001"))
        .replace(" 0000000400000001", &format!(" {id}000002"));
    for number in 0..40 {
        let key = format!("quorlock:n{number}");
        on_all(
            &testbed,
            &["MSET", &key, "held", &format!("{key}#queue#views"), &full],
        )
        .await;
    }
    // The time limits for reads and for looking up clients grow with this option.
    let patient = "--connect-timeout=2m";
    let listed = printed(urls, &["locks", patient, "n*"]).await;
    assert_eq!(
        listed.matches("; 1024 waiters, next is red").count(),
        40,
        "{listed}"
    );
    let said = printed(urls, &["show", patient, "n0"]).await;
    assert_eq!(said.lines().count(), 1 + 10 + 1 + 3, "{said}");
    assert!(
        said.contains("\n  and 1014 more;") && !said.contains('\u{1b}'),
        "{said}"
    );
    let shown = json(urls, &["show", patient, "n0"]).await;
    assert_eq!(shown["waiters"][1_023]["client"]["pid"], named["pid"]);
}

#[tokio::test]
async fn unreadable_queue_fails_no_inspection() {
    let testbed = testbed().await;
    let urls = &testbed.urls();
    let _held = holder(urls, "job").await;
    let assert_no_waiters = async |urls: &[String]| {
        for command in ["show", "locks"] {
            let lock = json(urls, &[command, "job"]).await;
            assert_eq!((&lock["status"], &lock["waiters"]), (&json!("held"), &json!([])));
        }
    };
    on_all(&testbed, &["HSET", QUEUE, "a", "b"]).await;
    assert_no_waiters(urls).await;
    let one = queue(1);
    for value in [
        one.replace("1;", "2;"),
        one.replace("w0", "é"),
        one.replace('w', "x"),
        one[..30].to_owned(),
        queue(60_000),
    ] {
        on_all(&testbed, &["SET", QUEUE, &value]).await;
        assert_no_waiters(urls).await;
    }
    on_all(&testbed, &["SET", QUEUE, &one]).await;
    let user = "ACL SETUSER app on >pw &* +@all ~quorlock:#* ~quorlock:*[^s]";
    on_all(&testbed, &Vec::from_iter(user.split(' '))).await;
    assert_no_waiters(&Vec::from_iter(
        urls.iter().map(|url| url.replace("//", "//app:pw@")),
    ))
    .await;
}

#[tokio::test]
async fn waiting_run_says_how_many_are_ahead() {
    let testbed = testbed().await;
    let urls = &testbed.urls();
    on_all(&testbed, &["MSET", "quorlock:job", "held", QUEUE, &queue(300)]).await;
    on_all(
        &testbed,
        &[
            "MSET",
            "quorlock:other",
            "held",
            "quorlock:other#queue#views",
            &queue(1),
        ],
    )
    .await;
    let mut waiter = run(urls, &["--json", "--wait", "forever", "job"]);
    assert_eq!(waiter.event("waiting").await["ahead"], 300);
    testbed.nodes()[0].kill().await.unwrap();
    let mut waiter = run(urls, &["--wait", "forever", "other"]);
    while !waiter.said().await.ends_with("; 1 waiter ahead") {}
}

#[tokio::test]
async fn waiting_processes_are_shown_until_they_hold_the_lock() {
    let testbed = testbed().await;
    let urls = &testbed.urls();
    let mut held = holder(urls, "job").await;
    let shows = async |names: &[&str]| {
        eventually("show names the waiters", async || {
            of_waiters(&json(urls, &["show", "job"]).await, "/client/name") == json!(names)
        })
        .await;
    };
    let names = ["first", "second", "third"];
    let mut waiters = Vec::new();
    for (ahead, name) in names.into_iter().enumerate() {
        let mut waiter = run(urls, &["--json", "--name", name, "--wait", "forever", "job"]);
        assert_eq!(waiter.event("waiting").await["ahead"], ahead);
        shows(&names[..=ahead]).await;
        waiters.push(waiter);
    }
    held.close_input();
    // A slow process may miss its turn, so any waiter may be next.
    eventually("the new holder has left the queue", async || {
        let lock = json(urls, &["show", "job"]).await;
        let others = Vec::from_iter(names.into_iter().filter(|name| lock["holder"]["name"] != *name));
        others.len() == 2 && of_waiters(&lock, "/client/name") == json!(others)
    })
    .await;
}

#[tokio::test]
async fn timeout_names_a_holder_that_the_waiter_has_not_met() {
    let testbed = testbed().await;
    let urls = &testbed.urls();
    let mut later = run(urls, &["--json", "--name", "later", "other"]);
    later.event("started").await;
    let owner = &json(urls, &["show", "other"]).await["owner"];
    let first = finish(with(urls, &["acquire", "job"])).await;
    assert!(first.status.success());
    let mut waiter = run(urls, &["--wait", "5s", "job"]);
    while !waiter.said().await.contains("waiting: job is held") {}
    on_all(
        &testbed,
        &["SET", "quorlock:job", owner.as_str().unwrap(), "EX", "60"],
    )
    .await;
    let (code, said) = waiter.end().await;
    assert!(code == Some(75) && said.contains("held by later on "), "{said}");
}
