//! Advice of `break`, and of other commands that cannot tell who holds a lock.

use common::tell;

use super::{acquire, advised, between, says};
use crate::operating::exporter::{exporter, get};
use crate::support::{Running, eventually, finish, text, with};
use crate::{behind_proxies, one_node};

async fn shown_owner(urls: &[String], name: &str) -> String {
    let shown = says(urls, &format!("show {name}"), 0, "held").await;
    between(&shown, " owner ", ",").to_owned()
}

#[tokio::test]
async fn show_names_what_break_needs() {
    let testbed = one_node().await;
    let (urls, node) = (&testbed.urls(), &testbed.nodes()[0]);
    let bystander = acquire(urls, "--ttl 10m --guard-window 10m other").await;
    let wrong_owner = format!("--now --owner {}", &bystander[..36]);
    for (holders, options, code, advice) in [
        (&["x"][..], "", 2, "`quorlock show x`, and give its owner"),
        (&["x"], "--owner me", 2, "that `quorlock show` prints"),
        (&["x"], &wrong_owner, 75, "check with `quorlock show`"),
        (&["-s x", "-s x"], "", 2, "one at a time with --owner"),
    ] {
        for holder in holders {
            acquire(urls, holder).await;
        }
        says(urls, &format!("break x {options}"), code, advice).await;
        for _ in holders {
            let owner = shown_owner(urls, "x").await;
            says(urls, &format!("break x --now --owner {owner}"), 0, "deleted").await;
        }
        says(urls, "run -n x -- echo ran", 0, "ran\n").await;
    }

    tell(node, &["SET", "quorlock:x", "data"]).await;
    says(urls, "break x", 2, "begins with the key prefix").await;
    tell(node, &["DEL", "quorlock:x"]).await;

    let job = "run --once-for 7 x -- echo ran";
    says(urls, job, 0, "ran\n").await;
    let said = says(urls, "break --mark 8 x", 1, "no node has this mark").await;
    let marks = says(urls, &advised(&said).replace("NAME", "x"), 0, "is done").await;
    says(
        urls,
        &format!("break --mark {} x", between(&marks, "\nmark ", ": ")),
        0,
        "mark deleted",
    )
    .await;
    says(urls, job, 0, "ran\n").await;
    says(urls, &format!("release {bystander}"), 0, "released").await;
}

#[tokio::test]
async fn break_advises_a_check_if_a_node_has_not_answered() {
    let testbed = behind_proxies(3).await;
    let urls = &testbed.urls();
    testbed.nodes()[2].proxy().unwrap().cut();
    let handle = acquire(urls, "x").await;
    let command = format!("break x --now --owner {}", &handle[..36]);
    says(urls, &command, 0, "check again with `quorlock show`").await;
}

#[tokio::test]
async fn readers_enter_once_the_waiting_writer_has_ended() {
    let testbed = one_node().await;
    let (urls, node) = (&testbed.urls(), &testbed.nodes()[0]);
    let reader = acquire(urls, "-s x").await;
    let writer = Running::start(with(urls, &["run", "--wait=forever", "x", "--", "true"]));
    let reservation = async || {
        let group = tell(node, &["GET", "quorlock:x"]).await;
        let (before, _) = group.as_str()?.split_once(":w:")?;
        Some(before[before.len() - 36..].to_owned())
    };
    eventually("the writer waits", async || reservation().await.is_some()).await;
    let owner = reservation().await.unwrap();
    says(
        urls,
        &format!("break x --now --owner {owner}"),
        2,
        "end its process",
    )
    .await;
    writer.signal(rustix::process::Signal::TERM);
    writer.end().await;
    says(urls, "run -s x -- echo ran", 0, "ran\n").await;
    says(urls, &format!("release {reader}"), 0, "released").await;
}

#[tokio::test]
async fn status_names_missing_nodes_and_a_second_try_succeeds() {
    let testbed = behind_proxies(3).await;
    let (urls, refusing, away) = (&testbed.urls(), &testbed.nodes()[1], &testbed.nodes()[2]);
    let job = "run --once-for 7 job -- echo ran";
    says(urls, job, 0, "ran\n").await;
    let handle = acquire(urls, "--ttl 5m --guard-window 5m x").await;
    for node in testbed.nodes() {
        tell(node, &["SET", "quorlock:job#fence", "4000000000000000"]).await;
    }
    // A quorum connects, but only one node answers about the locks.
    away.proxy().unwrap().cut();
    let rights = "ACL SETUSER default resetkeys ~quorlock:#* ~*#client ~*#probe";
    tell(refusing, &Vec::from_iter(rights.split(' '))).await;
    let fails = async |words: &str, part: &str| says(urls, words, 69, part).await;
    let breaks = [
        (
            &*format!("break x --now --owner {}", &handle[..36]),
            "Break it again",
        ),
        ("break --mark for:7 job", "run this again"),
        ("break --counter job", "run this again"),
    ];
    for (words, advice) in breaks {
        fails(words, advice).await;
    }
    for words in ["break x", "leader x", &format!("extend {handle}y")] {
        fails(words, "`quorlock status`").await;
    }
    let status = text(&finish(with(urls, &["status"])).await.stdout);
    assert!(
        between(&status, &away.addr().to_string(), "\n").contains("refused"),
        "{status}"
    );
    away.proxy().unwrap().heal();
    tell(refusing, &["ACL", "SETUSER", "default", "allkeys"]).await;
    says(
        urls,
        &format!("extend {handle}y"),
        79,
        "no node that answered has its key",
    )
    .await;
    says(urls, "leader y", 1, "no leader").await;
    for (words, _) in breaks {
        says(urls, words, 0, "deleted on").await;
    }
    says(urls, job, 0, "ran\n").await;
    says(urls, "run x -- echo ran", 0, "ran\n").await;
}

#[tokio::test]
async fn locks_lists_what_top_leaves_out() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let fill = "for i = 1, 250 do redis.call('SET', 'quorlock:job-' .. i, 'rival', 'EX', 600) end";
    tell(&testbed.nodes()[0], &["EVAL", fill, "0"]).await;
    let said = says(urls, "top", 0, "lists all").await;
    let (_exporter, url) = exporter(urls, "127.0.0.1:0").await;
    let on_page = format!("<code>quorlock {}</code> lists all", advised(&said));
    eventually("the page gives the same advice", async || {
        get(&url, "/").await.1.contains(&on_page)
    })
    .await;
    assert_eq!(
        says(urls, advised(&said), 0, "").await.matches("job-").count(),
        250
    );
}
