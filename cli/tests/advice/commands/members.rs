//! Advice of `members`. `changing/ways_out.rs` follows the advice for sets that have lost nodes.

use common::tell;
use quorlock::testbed::Testbed;

use super::{advised, between, says};
use crate::support::{Running, eventually, finish, text, with};

const TIMES: &str = "--ttl 2s --guard-window 2s";

async fn members(urls: &[String], words: &str, code: i32, part: &str) -> String {
    says(urls, &format!("members {words} --guard-window 2s"), code, part).await
}

async fn assert_locks(urls: &[String], options: &str) {
    says(
        urls,
        &format!("run {TIMES} {options} --wait 1m x -- echo ran"),
        0,
        "ran\n",
    )
    .await;
}

#[tokio::test]
async fn messages_lead_through_a_change() {
    let testbed = Testbed::start(2).await.unwrap();
    let urls = testbed.urls();
    let (old, new) = urls.split_at(1);
    assert_locks(old, "--key-prefix billing:").await;
    let replace = format!("--replace {}={}", old[0], new[0]);
    for (words, advice) in [
        ("change".to_owned(), "--replace"),
        (format!("change --replace {}", new[0]), "redis://OLD=redis://NEW"),
        (format!("finish {replace}"), "only `members change`"),
        (format!("change {replace}"), "give --yes"),
    ] {
        members(old, &words, 2, advice).await;
    }
    members(
        old,
        &format!("change {replace} --dry-run"),
        0,
        "clients need --follow-changes",
    )
    .await;
    let begun = members(
        old,
        &format!("change {replace} --yes --no-finish"),
        0,
        "under way",
    )
    .await;
    let status = text(&finish(with(old, &["status"])).await.stderr);
    says(old, advised(&status), 0, &testbed.nodes()[1].addr().to_string()).await;

    members(old, "finish --yes --connect-timeout 1s", 69, "(--follow-changes)").await;
    says(
        old,
        &format!("{} --yes --guard-window 2s", advised(&begun)),
        0,
        "",
    )
    .await;
    assert_locks(old, "--follow-changes").await;
    assert_locks(new, "").await;

    let prefix = format!("--key-prefix {}", between(&begun, "does not move them: \"", "\""));
    members(old, &format!("change {replace} --yes {prefix}"), 0, "").await;
    assert_locks(new, &prefix).await;
}

#[tokio::test]
async fn node_of_another_set_is_added_when_emptied_or_forced() {
    let follow = async |is_forced| {
        let testbed = Testbed::start(3).await.unwrap();
        let urls = testbed.urls();
        members(&urls[1..2], &format!("change --yes --to {}", urls[2]), 0, "").await;
        let mut add = format!("change --yes --add {}", urls[1]);
        if is_forced {
            members(&urls[..1], &add, 78, "--force adds the node").await;
            add += " --force";
        } else {
            members(&urls[..1], &add, 78, "empty it").await;
            tell(&testbed.nodes()[1], &["FLUSHALL"]).await;
        }
        members(&urls[..1], &add, 0, "").await;
        assert_locks(&urls[..2], "").await;
        assert_locks(&urls[2..], "").await;
    };
    tokio::join!(follow(false), follow(true));
}

#[tokio::test]
async fn one_list_remains_and_the_change_starts_from_it() {
    let testbed = Testbed::start(2).await.unwrap();
    let urls = testbed.urls();
    let (list, alias) = (&urls[..1], &[urls[0].replace("127.0.0.1", "localhost")]);
    let hold = async |urls, name| {
        let mut holder = Running::start(with(urls, &["hold", "--ttl=6s", "--guard-window=6s", name]));
        holder.line().await;
        holder
    };
    let (mut first, mut second) = (hold(list, "a").await, hold(alias, "b").await);
    members(list, "", 0, "use the same names").await;
    second.close_input();
    assert_eq!(second.end().await.0, Some(0));
    tokio::time::sleep(std::time::Duration::from_secs(6)).await;
    eventually("the other name has expired", async || {
        members(list, "", 0, "")
            .await
            .contains("one list of nodes is in use")
    })
    .await;

    let add = format!("change --yes --add {}", urls[1]);
    let said = members(alias, &add, 78, "make the change from that list").await;
    first.close_input();
    assert_eq!(first.end().await.0, Some(0));
    members(
        &[format!("redis://{}", between(&said, "addresses, [", "]"))],
        &add,
        0,
        "",
    )
    .await;
    assert_locks(&urls, "").await;
}

#[tokio::test]
async fn force_moves_tokens_that_are_ahead() {
    let testbed = Testbed::start(2).await.unwrap();
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    let (old, new) = urls.split_at(1);
    let token = async |urls| {
        let said = says(
            urls,
            &format!("run -q {TIMES} --wait 1m x -- printenv QUORLOCK_FENCING_TOKEN"),
            0,
            "",
        )
        .await;
        said.trim().parse::<u64>().unwrap()
    };
    let an_hour_ahead = token(old).await + 3_600_000_000;
    tell(node, &["SET", "quorlock:x#fence", &an_hour_ahead.to_string()]).await;
    let change = format!("change --yes --to {}", new[0]);
    members(old, &change, 78, "force the change (--force)").await;
    members(old, &format!("{change} --force"), 0, "").await;
    assert!(token(new).await > an_hour_ahead);
}

#[tokio::test]
async fn force_finishes_a_change_whose_old_node_was_emptied() {
    let testbed = Testbed::start(2).await.unwrap();
    let urls = testbed.urls();
    let (old, new) = urls.split_at(1);
    members(old, &format!("change --yes --no-finish --to {}", new[0]), 0, "").await;
    tell(&testbed.nodes()[0], &["FLUSHALL"]).await;
    let finish = "finish --yes --connect-timeout 2s";
    members(new, finish, 69, "repeat the command with --follow-changes").await;
    let said = members(
        new,
        &format!("{finish} --follow-changes"),
        69,
        "moves to the new nodes",
    )
    .await;
    let command = advised(said.split_once("lost for good").unwrap().1);
    says(new, &format!("{command} --yes --guard-window 2s"), 0, "").await;
    assert_locks(new, "").await;
}

#[tokio::test]
async fn prefix_that_cannot_be_found_gets_its_own_change() {
    let testbed = Testbed::start(2).await.unwrap();
    let urls = testbed.urls();
    let (old, new) = urls.split_at(1);
    assert_locks(old, "--key-prefix billing:").await;
    let change = format!("change --to {}", new[0]);
    tell(&testbed.nodes()[0], &["ACL", "SETUSER", "default", "-scan"]).await;
    members(
        old,
        &format!("{change} --dry-run"),
        0,
        "may have other key prefixes",
    )
    .await;
    tell(&testbed.nodes()[0], &["ACL", "SETUSER", "default", "+scan"]).await;
    members(old, &format!("{change} --yes --key-prefix billing:"), 0, "").await;
    assert_locks(new, "--key-prefix billing:").await;
}
