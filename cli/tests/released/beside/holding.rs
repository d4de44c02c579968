//! Locks, marks, handles and changes of the set, shared by the last release and today's tool.

use std::cell::Cell;

use serde_json::json;

use super::{Tool, both_ways, end};
use crate::support::{Running, eventually, finish, numbers, text};

#[tokio::test]
#[ignore = "make compat"]
async fn releases_exclude_each_other_and_tokens_rise() {
    both_ways(3, async |one, other, testbed| {
        let (inside, tokens) = (testbed.folder().join("inside"), testbed.folder().join("tokens"));
        let work = r#"mkdir "$0" && echo "$QUORLOCK_FENCING_TOKEN" >>"$1" && sleep 0.02 && rmdir "$0""#;
        let contend = async |tool: &Tool| {
            for _ in 0..10 {
                let mut command = tool.command("run --wait forever job -- sh -c");
                command.arg(work).args([&inside, &tokens]);
                let output = finish(command).await;
                assert!(output.status.success(), "{}", text(&output.stderr));
            }
        };
        tokio::join!(contend(one), contend(other), contend(one), contend(other));
        let tokens = numbers(&tokens);
        assert!(
            tokens.len() == 40 && tokens.is_sorted_by(|a, b| a < b),
            "{tokens:?}"
        );
    })
    .await;
}

/// Three processes of one version always want the lock or the permit. A waiter of the other version gets it within a few grants.
#[tokio::test]
#[ignore = "make compat"]
async fn no_release_starves_the_other() {
    both_ways(3, async |one, other, _| {
        for kind in ["job", "--permits 1 pool"] {
            let (grants, is_served) = (Cell::new(0), Cell::new(false));
            let busy = async || {
                while !is_served.get() {
                    one.ends(&format!("run --wait forever {kind} -- sleep 0.2"), 0)
                        .await;
                    grants.set(grants.get() + 1);
                    assert!(grants.get() < 40, "{} starves for {kind}", other.path);
                }
            };
            let visitor = async {
                eventually("the lock is busy", async || grants.get() > 1).await;
                other.ends(&format!("run --wait forever {kind} -- true"), 0).await;
                is_served.set(true);
            };
            tokio::join!(busy(), busy(), busy(), visitor);
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn holders_and_release_announcements_are_compatible() {
    both_ways(3, async |one, other, _| {
        let (holder, token) = one.hold("run --name first", "job").await;
        other.ends("run --wait 3s job -- true", 75).await;
        assert_eq!(other.json("show job").await["holder"]["name"], "first");
        let mut waiter = Running::start(other.command("--json run --wait forever job -- true"));
        waiter.event("waiting").await;
        end(holder).await;
        assert!(waiter.event("acquired").await["fencing_token"].as_u64() > Some(token));
        end(waiter).await;

        // The holder may notice the break only when it renews.
        let (mut holder, _) = one.hold("run --ttl 12s", "job").await;
        let owner = other.json("show job").await["owner"].as_str().unwrap().to_owned();
        other.ends(&format!("break job --owner {owner}"), 0).await;
        assert_eq!(holder.event("lost").await["reason"], "gone");
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn marks_handles_and_terms_are_compatible() {
    both_ways(3, async |one, other, _| {
        one.ends("run --once-per 365d report -- true", 0).await;
        other.ends("run --once-per 365d -E 9 report -- true", 9).await;

        let acquired = one.json("acquire deploy").await;
        let handle = acquired["handle"].as_str().unwrap();
        let extended = other.json(&format!("extend {handle}")).await;
        assert_eq!(extended["fencing_token"], acquired["fencing_token"]);
        other.ends(&format!("release {handle}"), 0).await;
        one.ends(&format!("extend {handle}"), 79).await;

        let (leader, term) = one.hold("lead", "scheduler").await;
        eventually("the term is stored", async || {
            finish(other.command("leader scheduler")).await.status.success()
        })
        .await;
        assert_eq!(other.json("leader scheduler").await["term"], term);
        end(leader).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn releases_reject_each_others_conflicting_lists() {
    both_ways(5, async |one, other, testbed| {
        let (holder, _) = one.hold("run", "job").await;
        other
            .ends(
                &format!("run --nodes {} job -- true", testbed.urls().join(",")),
                78,
            )
            .await;
        end(holder).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn node_set_changes_are_compatible() {
    both_ways(5, async |one, other, testbed| {
        let (one, other) = (&one.for_a_change(), &other.for_a_change());
        other.ends("run --once-per 365d report -- true", 0).await;
        let ((first, token), (second, _)) = (one.hold("run", "job").await, other.hold("run", "second").await);
        let target = &testbed.nodes()[2..];
        let to = Vec::from_iter(target.iter().map(|node| node.url())).join(",");
        one.ends(&format!("members change --yes --no-finish --to {to}"), 0)
            .await;
        other.ends("members finish --yes", 0).await;

        for node in &testbed.nodes()[..2] {
            node.kill().await.unwrap();
        }
        let addresses = Vec::from_iter(target.iter().map(|node| node.addr().to_string()));
        for (tool, held) in [(one, "second"), (other, "job")] {
            let set = &tool.json(&format!("members --nodes {to}")).await["set"];
            assert_eq!((&set["version"], &set["members"]), (&json!(2), &json!(addresses)));
            tool.ends(&format!("run --nodes {to} --wait 1s {held} -- true"), 75)
                .await;
            tool.ends(
                &format!("run --nodes {to} --once-per 365d -E 9 report -- true"),
                9,
            )
            .await;
        }
        end(first).await;
        end(second).await;
        assert!(other.token(&format!("--nodes {to} job")).await > token);
    })
    .await;
}
