//! `--shared` and `--permits`, and how operators see their holders.

use quorlock::testbed::Testbed;
use serde_json::{Value, json};

use crate::one_node;
use crate::support::{Running, eventually, finish, json, text, tool, with};

/// Runs `cat` under the lock, until its input is closed. Returns the event "acquired", and the command's variables.
async fn hold(urls: &[String], options: &str) -> (Running, Value, String) {
    let script = "echo \"$QUORLOCK_FENCING_TOKEN|$QUORLOCK_READ_TOKEN|$QUORLOCK_PERMIT\"; cat";
    let words = Vec::from_iter(["--json", "run"].into_iter().chain(options.split(' ')));
    let mut running = Running::start(with(urls, &[&words[..], &["--", "sh", "-c", script]].concat()));
    let (acquired, variables) = (running.event("acquired").await, running.line().await);
    (running, acquired, variables)
}

async fn sharers(urls: &[String], name: &str) -> Vec<Value> {
    json(urls, &["show", name]).await["sharers"]
        .as_array()
        .unwrap()
        .clone()
}

#[tokio::test]
async fn readers_share_lock_and_can_be_listed_and_broken() {
    let testbed = Testbed::start(3).await.unwrap();
    let urls = &testbed.urls();
    let (mut first, acquired, variables) = hold(urls, "-s --name one catalog").await;
    let (second, ..) = hold(urls, "--shared --name other catalog").await;
    assert_eq!(
        (&acquired["fencing_token"], variables),
        (&Value::Null, format!("|{}|", acquired["read_token"]))
    );
    let (code, said) = tool(urls, "run --no-wait catalog -- true").await;
    assert!(code == 75 && said.contains("readers have it"), "{said}");
    let mut writer = Running::start(with(
        urls,
        &["run", "--wait", "forever", "catalog", "--", "echo", "written"],
    ));
    let shares = common::set_up("the writer's reservation stands", async || {
        eventually("the writer waits", async || {
            sharers(urls, "catalog").await.len() == 3
        })
        .await;
        Some(sharers(urls, "catalog").await).filter(|shares| shares.len() == 3)
    })
    .await;
    assert_eq!(
        Vec::from_iter(shares.iter().map(|sharer| &sharer["share"])),
        ["reader", "reader", "waiting_writer"]
    );
    for command in ["show catalog", "locks", "top"] {
        let (code, said) = tool(urls, command).await;
        assert!(
            code == 0 && said.contains("held by 2 readers"),
            "{command}: {said}"
        );
    }
    let (code, said) = tool(urls, "break catalog").await;
    assert!(code == 2 && said.contains("one at a time with --owner"), "{said}");
    let other = shares
        .iter()
        .find(|sharer| sharer["holder"]["name"] == "other")
        .unwrap();
    let owner = other["owner"].as_str().unwrap();
    assert_eq!(
        json(urls, &["break", "catalog", "--owner", owner]).await["outcome"],
        "broken"
    );
    assert_ne!(second.end().await.0, Some(0));
    first.close_input();
    assert_eq!(first.end().await.0, Some(0));
    assert_eq!(writer.line().await, "written");
    assert_eq!(writer.end().await.0, Some(0));
}

#[tokio::test]
async fn each_run_has_a_permit_of_its_own() {
    let testbed = Testbed::start(3).await.unwrap();
    let urls = &testbed.urls();
    let (mut first, acquired, variables) = hold(urls, "--permits 2 exports").await;
    assert_eq!(
        variables,
        format!("{0}|{0}|{1}", acquired["fencing_token"], acquired["permit"])
    );
    let detached = json(urls, &["acquire", "--permits", "2", "exports"]).await;
    assert_ne!(detached["permit"], acquired["permit"]);
    let shown = Vec::from_iter(
        sharers(urls, "exports")
            .await
            .iter()
            .map(|sharer| json!([sharer["permit"], sharer["permits"]])),
    );
    assert_eq!(shown, [json!([0, 2]), json!([1, 2])]);
    for (words, code, part) in [
        (
            "run --permits 2 --no-wait exports -- true",
            75,
            "no permit is free",
        ),
        ("run --wait forever exports -- true", 78, "in use as a semaphore"),
        (
            "run --permits 3 exports -- true",
            0,
            "is 3, and another one's is 2",
        ),
        ("locks", 0, "held by 2 holders of 2 permits"),
    ] {
        let (ended, said) = tool(urls, words).await;
        assert!(ended == code && said.contains(part), "{words}: {ended:?}, {said}");
    }
    let handle = detached["handle"].as_str().unwrap();
    assert_eq!(
        json(urls, &["extend", handle]).await["permit"],
        detached["permit"]
    );
    assert_eq!(json(urls, &["release", handle]).await["outcome"], "released");
    first.close_input();
    assert_eq!(first.end().await.0, Some(0));
    eventually("it is free", async || {
        json(urls, &["show", "exports"]).await["status"] == "free"
    })
    .await;
}

#[tokio::test]
async fn jobs_that_each_wait_for_a_second_permit_are_told() {
    let testbed = Testbed::start(3).await.unwrap();
    let urls = &testbed.urls();
    let tool = env!("CARGO_BIN_EXE_quorlock");
    let script = "echo held; cat; \"$0\" run --permits 2 --wait forever --max-hold 2s x -- echo nested 2>&1";
    let job = ["run", "--permits", "2", "x", "--", "sh", "-c", script, tool];
    let [mut first, mut second] = [(); 2].map(|()| Running::start(with(urls, &job)));
    assert_eq!([first.line().await, second.line().await], ["held", "held"]);
    // The second job may still end by itself, so the first one only warns.
    first.close_input();
    while !first.line().await.contains("If all holders wait") {}
    // The wait may last longer than the hold is allowed to.
    tokio::time::sleep(std::time::Duration::from_millis(2_500)).await;
    second.close_input();
    while !second.line().await.contains("deadlock: each permit of x") {}
    assert_eq!(second.end().await.0, Some(75));
    while first.line().await != "nested" {}
    assert_eq!(first.end().await.0, Some(0));
    assert!(!text(&finish(with(urls, &["locks"])).await.stdout).contains("wanted-inside"));

    // As advised, the inner command gets a semaphore of its own.
    let script = script.replace("--max-hold 2s x", "y");
    let job = ["run", "--permits", "2", "x", "--", "sh", "-c", &script, tool];
    let [mut first, mut second] = [(); 2].map(|()| Running::start(with(urls, &job)));
    assert_eq!([first.line().await, second.line().await], ["held", "held"]);
    first.close_input();
    second.close_input();
    assert_eq!([first.end().await.0, second.end().await.0], [Some(0); 2]);
}

#[tokio::test]
async fn a_nested_run_never_waits_for_its_caller() {
    let testbed = Testbed::start(3).await.unwrap();
    let urls = &testbed.urls();
    let tool = env!("CARGO_BIN_EXE_quorlock");
    let nested = |outer: &str, inner: &str| {
        let inner = [tool, "run", "--wait", "forever", inner, "x", "--", "true"];
        let inner = inner.into_iter().filter(|word| !word.is_empty());
        let outer = ["run", outer, "x", "--"]
            .into_iter()
            .filter(|word| !word.is_empty());
        finish(with(urls, &Vec::from_iter(outer.chain(inner))))
    };
    for (outer, inner, part) in [
        ("-s", "", "as a reader"),
        ("", "-s", "wait for itself"),
        ("--permits=1", "--permits=1", "all its permits"),
    ] {
        let output = nested(outer, inner).await;
        assert!(
            output.status.code() == Some(75) && text(&output.stderr).contains(part),
            "{}",
            text(&output.stderr)
        );
    }
    assert!(nested("--permits=2", "--permits=2").await.status.success());

    let script = "echo held; cat; \"$0\" run -s --no-wait x -- echo nested";
    let mut outer = Running::start(with(urls, &["run", "-s", "x", "--", "sh", "-c", script, tool]));
    assert_eq!(outer.line().await, "held");
    let writer = Running::start(with(urls, &["run", "--wait", "forever", "x", "--", "true"]));
    eventually("the writer waits", async || sharers(urls, "x").await.len() == 2).await;
    outer.close_input();
    assert_eq!(outer.line().await, "nested");
    assert_eq!((outer.end().await.0, writer.end().await.0), (Some(0), Some(0)));
}

#[tokio::test]
async fn a_nested_reader_overtakes_a_writer_if_the_holders_are_unknown() {
    let testbed = Testbed::start(3).await.unwrap();
    let (urls, nodes) = (&testbed.urls(), testbed.nodes());
    let script = "echo held; cat; \"$0\" run -s --no-wait x -- true; echo $?";
    let tool = env!("CARGO_BIN_EXE_quorlock");
    let mut outer = Running::start(with(urls, &["run", "-s", "x", "--", "sh", "-c", script, tool]));
    assert_eq!(outer.line().await, "held");
    let group = async |node: usize| common::tell(&nodes[node], &["GET", "quorlock:x"]).await;
    eventually("both nodes have the reader", async || {
        group(0).await.as_str().is_some() && group(1).await.as_str().is_some()
    })
    .await;

    // One node has the reader and a writer's reservation, one has nothing, and the third is dead.
    nodes[2].kill().await.unwrap();
    let group = group(0).await;
    let expires = &group.as_str().unwrap().split(":r:").nth(1).unwrap()[..13];
    let reservation = format!(" 01a2b0ad-4eb6-7b36-8f77-383c002b56a5:w:{expires}");
    common::tell(&nodes[0], &["APPEND", "quorlock:x", &reservation]).await;
    common::tell(&nodes[1], &["DEL", "quorlock:x"]).await;
    outer.close_input();
    assert_eq!(outer.line().await, "0");
}

#[tokio::test]
async fn wrong_options_are_refused_before_connecting() {
    for (options, part) in [
        ("--permits 0", "1 to 256"),
        ("--permits 257", "1 to 256"),
        ("--permits -1", "1 to 256"),
        ("-w -1", "invalid value"),
        ("--permits many", "1 to 256"),
        ("--permits 2 --shared", "cannot be used with"),
        ("--shared --once-per day", "need an exclusive lock"),
        ("--permits 2 --once-for today", "need an exclusive lock"),
    ] {
        let (code, said) = tool(&[], &format!("run {options} x -- true")).await;
        assert!(code == 2 && said.contains(part), "{options}: {said}");
    }
}

#[tokio::test]
async fn waiter_reports_blocker_and_cannot_be_broken() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let mut owners = Vec::new();
    for words in [
        &["-s", "catalog"][..],
        &["-s", "catalog"],
        &["--permits", "1", "exports"],
    ] {
        let handle = json(urls, &[&["acquire"], words].concat()).await["handle"].take();
        owners.push(handle.as_str().unwrap().split(':').nth(1).unwrap().to_owned());
    }
    let says = async |words: &str, code, part: &str| {
        let (ended, said) = tool(urls, words).await;
        assert!(ended == code && said.contains(part), "{words}: {ended:?}, {said}");
    };
    tokio::join!(
        says(
            "run --wait 3s catalog -- true",
            75,
            "waiting: catalog: readers have it"
        ),
        says(
            "run --permits 1 --wait 3s exports -- true",
            75,
            "waiting: exports: no permit is free"
        ),
    );
    // A reservation that lasts as long as a reader, however slow the machine is.
    let group = common::tell(&testbed.nodes()[0], &["GET", "quorlock:catalog"]).await;
    let expires = &group.as_str().unwrap().split(":r:").nth(1).unwrap()[..13];
    let writer = "01a2b0ad-4eb6-7b36-8f77-383c002b56a5";
    let entry = format!(" {writer}:w:{expires}");
    common::tell(&testbed.nodes()[0], &["APPEND", "quorlock:catalog", &entry]).await;
    says(
        "run -s --wait 3s catalog -- true",
        75,
        "waiting: catalog: a writer waits",
    )
    .await;
    says(&format!("break catalog --now --owner {writer}"), 2, "only waits").await;
    says(
        &format!("break catalog --now --owner {}", owners[0]),
        0,
        "1 other holder goes on",
    )
    .await;
}

#[tokio::test]
async fn shared_handle_extends_and_exports_variables() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let long = "--no-restart-guard --ttl 10m --export";
    for (kind, variable) in [
        ("-s a", "QUORLOCK_PERMIT= "),
        ("--permits 1 b", "QUORLOCK_PERMIT=0 "),
    ] {
        let (_, said) = tool(urls, &format!("acquire {long} {kind}")).await;
        assert!(
            said.contains(variable) && said.contains("QUORLOCK_READ_TOKEN=1"),
            "{said}"
        );
        let handle = said.split('\'').nth(1).unwrap();
        let (code, said) = tool(urls, &format!("extend --no-restart-guard {handle}")).await;
        assert_eq!(code, 0, "{said}");
    }
}
