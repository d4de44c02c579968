//! The commands of `docs/reference/changing.md`. The nodes a to f are servers; the set begins as a, b and c.

use quorlock::testbed::{Data, Testbed};

use super::{SETTINGS, addresses, hand_over, hold, succeed};
use crate::recipes::sh;
use crate::support::{Running, ends, finish, text};

/// Returns the block of commands under the heading that begins with `title`. Nobody is asked.
fn recipe(title: &str, urls: &[String]) -> String {
    let (_, rest) = include_str!("../../../docs/reference/changing.md")
        .split_once(&format!("## {title}"))
        .unwrap();
    let block = rest.split("```").nth(1).unwrap().strip_prefix("sh").unwrap();
    let script = format!(
        "set -e{}",
        block.replace("members change", "members change --yes")
    );
    ('a'..).zip(urls).fold(script, |script, (name, url)| {
        script.replace(&format!("redis://{name}"), url)
    })
}

/// Kills some servers, and carries the recipes out. Each must leave these members.
async fn check(dead: &[usize], recipes: &[(&str, &[usize])]) {
    let last = recipes.iter().flat_map(|(_, members)| *members).max().unwrap();
    let (testbed, folder) = (
        Testbed::start(last + 1).await.unwrap(),
        tempfile::tempdir().unwrap(),
    );
    let urls = testbed.urls();
    let (redlock, mut lease) = hold(&urls[..3]).await;
    for server in dead {
        testbed.nodes()[*server].kill().await.unwrap();
    }
    let mut list = urls[..3].to_vec();
    for (title, members) in recipes {
        let mut command = sh(&list, &folder, &recipe(title, &urls));
        command.envs(SETTINGS);
        let output = finish(command).await;
        assert!(output.status.success(), "{title}: {}", text(&output.stderr));
        list = members.iter().map(|server| urls[*server].clone()).collect();
        assert_eq!(succeed(&list, &[]).await["set"]["members"], addresses(&list));
    }
    if dead.len() > 1 {
        assert!(!lease.is_held());
        lease = redlock.lock("r").acquire().await.unwrap();
    }
    hand_over(lease, &list).await;
}

#[tokio::test]
async fn a_node_is_replaced_dead_or_alive() {
    let recipes = [("Replace a node", &[0, 1, 3][..])];
    tokio::join!(check(&[2], &recipes), check(&[], &recipes));
}

#[tokio::test]
async fn a_set_grows_and_shrinks() {
    check(&[], &[("Grow", &[0, 1, 2, 3, 4]), ("Shrink", &[0, 1, 2])]).await;
}

#[tokio::test]
async fn a_set_moves_to_other_machines() {
    tokio::join!(
        check(&[], &[("Move", &[3, 4, 5])]),
        check(&[], &[("With clients that do not follow", &[0, 1, 3])])
    );
}

#[tokio::test]
async fn a_lost_majority_is_replaced_by_force() {
    check(&[1, 2], &[("A majority is lost", &[0, 3, 4])]).await;
}

#[tokio::test]
async fn a_pinned_set_is_upgraded_by_a_rolling_restart() {
    let (testbed, folder) = (crate::testbed().await, tempfile::tempdir().unwrap());
    let urls = testbed.urls();
    let (_redlock, lease) = hold(&urls).await;
    // The script names the node, and waits until this test has restarted it.
    let restart =
        "n=0; restart() { echo \"restart $1\"; until [ -e $n ]; do sleep 0.1; done; n=$((n + 1)); }";
    let (_, rest) = include_str!("../../../docs/production.md")
        .split_once("# rolling-restart\n")
        .unwrap();
    let (rolling_restart, _) = rest.split_once("```").unwrap();
    let script = [restart, &recipe("Pin", &urls), rolling_restart].join("\n");
    let mut command = sh(&urls, &folder, &script);
    command.envs(SETTINGS).env("RENEWAL_SECONDS", "0");
    let mut running = Running::start(command);
    for (n, node) in testbed.nodes().iter().enumerate() {
        while running.line().await != format!("restart {}", node.url()) {}
        node.restart(Data::Keep).await.unwrap();
        std::fs::write(folder.path().join(n.to_string()), "").unwrap();
    }
    running.rest().await;
    assert_eq!(running.end().await.0, Some(0));
    assert_eq!(succeed(&urls, &[]).await["set"]["pinned"], true);
    hand_over(lease, &urls).await;
}

#[tokio::test]
async fn copies_of_servers_become_a_set_of_their_own() {
    let testbed = Testbed::start(6).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let urls = testbed.urls();
    let (originals, copies) = urls.split_at(3);
    ends(originals, "window --force 5s", 0).await;
    succeed(originals, &["change", "--yes", "--pin"]).await;
    let runs = async |nodes: &[String], job: &str| {
        let line =
            format!("quorlock run --follow-changes --wait 1m --once-for key --remember 1h {job} -- echo ran");
        let output = finish(sh(nodes, &folder, &line)).await;
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout) == "ran\n"
    };
    assert!(runs(originals, "earlier").await);
    for (original, copy) in testbed.nodes().iter().zip(&testbed.nodes()[3..]) {
        common::tell(original, &["SAVE"]).await;
        copy.kill().await.unwrap();
        let data = copy.folder().join("data");
        std::fs::remove_dir_all(&data).unwrap();
        let mut cp = std::process::Command::new("cp");
        cp.arg("-R").arg(original.folder().join("data")).arg(data);
        assert!(cp.status().unwrap().success());
        copy.restart(Data::Keep).await.unwrap();
    }
    let said = ends(copies, "run job -- true", 78).await;
    let (cause, _) = said.split_once("--follow-changes").expect(&said);
    assert!(cause.contains("another set's snapshots"), "{said}");

    let output = finish(sh(copies, &folder, &recipe("Clone", &urls))).await;
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(runs(copies, "billing").await);
    assert!(runs(originals, "billing").await);

    // A restored set needs no old server, and knows which jobs are done.
    for original in &testbed.nodes()[..3] {
        original.kill().await.unwrap();
    }
    assert!(!runs(copies, "earlier").await);
    assert!(runs(copies, "later").await);
}
