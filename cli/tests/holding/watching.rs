//! `wait`, `--note` and `--head-start`.

use std::fs;

use futures_util::future::join_all;
use serde_json::json;

use crate::support::{
    Running, ends, eventually, finish, holder, json, outcome, text, with, with_tool_on_path,
};
use crate::{one_node, testbed};

/// Whoever gets the lock fills the cache. The others wait for that process, and never hold the lock themselves.
const FILL_OR_WAIT: &str = r#"
if [ ! -e cache ]; then
    quorlock run -q --no-wait -E 0 cache -- sh -c '[ -e cache ] || { echo >>fills; until [ -e go ]; do sleep 0.1; done; echo full >cache; }'
    echo >>tried
    quorlock wait --wait forever cache >/dev/null
fi
cat cache"#;

#[tokio::test]
async fn one_of_fifty_processes_fills_a_cache() {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    let processes = (0..50).map(|_| {
        let mut script = with_tool_on_path("sh", &testbed.urls());
        script
            .current_dir(&folder)
            .env("QUORLOCK_CONNECT_TIMEOUT", "1m")
            .args(["-ec", FILL_OR_WAIT]);
        finish(script)
    });
    let lines = |name: &str| fs::read(folder.path().join(name)).unwrap_or_default().len();
    let go = async {
        eventually("49 processes have found the lock held", async || {
            lines("tried") == 49
        })
        .await;
        fs::write(folder.path().join("go"), "").unwrap();
    };
    let (outputs, ()) = tokio::join!(join_all(processes), go);
    for output in outputs {
        assert_eq!(text(&output.stdout), "full\n", "{}", text(&output.stderr));
    }
    assert_eq!(lines("fills"), 1);
}

#[tokio::test]
async fn wait_has_the_usual_exit_codes() {
    let testbed = testbed().await;
    let urls = &testbed.urls();
    assert!(
        ends(urls, "wait --no-wait job", 0)
            .await
            .starts_with("job is free\n")
    );
    assert_eq!(json(urls, &["wait", "job"]).await["status"], "free");
    ends(urls, "wait job#fence", 2).await;

    let _held = holder(urls, "job").await;
    let said = ends(urls, "--json wait --wait 0.1 job", 75).await;
    assert!(said.contains("is still held by quorlock run sh"), "{said}");
    ends(urls, "wait -n -E 3 job", 3).await;

    for node in &testbed.nodes()[1..] {
        node.kill().await.unwrap();
    }
    let said = ends(urls, "wait -n -E 0 --connect-timeout 1s other", 69).await;
    assert!(said.contains("may be held or free"), "{said}");
}

#[tokio::test]
async fn notes_stay_text() {
    const NOTE: &str = "<b>\u{1b}[2J\"\n\u{202e}x";
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let mut leader = Running::start(with(
        urls,
        &["--json", "lead", "--note", NOTE, "job", "--", "cat"],
    ));
    leader.event("started").await;
    eventually("the term is stored", async || {
        outcome(urls, &["leader", "job"]).await.0 == 0
    })
    .await;
    for command in ["leader", "show", "locks"] {
        assert_eq!(json(urls, &[command, "job"]).await["note"], NOTE);
        let (_, said) = outcome(urls, &[command, "job"]).await;
        assert!(said.contains(r#"; note "<b>\u{1b}[2J\"\n\u{202e}x""#), "{said}");
    }

    json(urls, &["acquire", "--permits", "2", "--note", "export 7", "pool"]).await;
    assert_eq!(
        json(urls, &["show", "pool"]).await["sharers"][0]["note"],
        "export 7"
    );
    assert!(ends(urls, "locks pool", 0).await.contains("; note \"export 7\""));
    crate::support::on_all(&testbed, &["SET", "quorlock:refused#notes#views", "2"]).await;
    let said = ends(urls, "run --note lost refused -- true", 0).await;
    assert!(said.contains("no quorum has stored its note"), "{said}");
    let (code, said) = outcome(urls, &["acquire", "--note", &"x".repeat(1_025), "other"]).await;
    assert!(
        code == 2 && said.contains("the note has 1025 bytes: use at most 1024"),
        "{said}"
    );
}

#[tokio::test]
async fn show_does_not_misdate_a_head_start() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let _held = holder(urls, "job").await;
    let mut waiters = Vec::new();
    for (name, head_start) in [("usual", "0s"), ("urgent", "1h")] {
        let run = [
            "run",
            "--name",
            name,
            "--head-start",
            head_start,
            "-w",
            "forever",
            "job",
            "--",
            "true",
        ];
        waiters.push(Running::start(with(urls, &run)));
        eventually("the waiter is first", async || {
            json(urls, &["show", "job"]).await["waiters"][0]["client"]["name"] == name
        })
        .await;
    }
    let shown = json(urls, &["show", "job"]).await;
    let flags = [0, 1].map(|place| &shown["waiters"][place]["has_head_start"]);
    assert_eq!(flags, [&json!(true), &json!(false)]);
    let said = ends(urls, "show job", 0).await;
    assert!(
        said.contains("with a head start, since an unknown time") && !said.contains("1h"),
        "{said}"
    );
}

#[tokio::test]
async fn head_start_counts_no_waiter_that_it_passes() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let _held = holder(urls, "job").await;
    let wait = |head_start| {
        let run = ["run", "--json", "-w", "forever", "--head-start", head_start];
        Running::start(with(urls, &[&run[..], &["job", "--", "true"]].concat()))
    };
    let _usual = wait("0s");
    eventually("the first waiter is in the queue", async || {
        json(urls, &["show", "job"]).await["waiters"][0].is_object()
    })
    .await;
    assert_eq!(wait("1h").event("waiting").await["ahead"], json!(null));
}
