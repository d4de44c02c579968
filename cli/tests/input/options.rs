//! Options, their conflicts, and messages about nodes.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use quorlock::testbed::{Testbed, Value};
use serde_json::Value as Json;

use crate::support::ports::nowhere;
use crate::support::{finish, text, with};
use crate::{one_node, testbed};

#[tokio::test]
async fn one_option_takes_several_nodes() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let (first, others) = (urls[0].as_str(), urls[1..].join(", "));
    for nodes in [
        &["--node", &urls.join(",")][..],
        &["--nodes", &urls.join(" ")],
        &["--node", first, "--node", &others],
    ] {
        let status = finish(with(&[], &[&["status", "--json"], nodes].concat())).await;
        let told: Json = serde_json::from_slice(&status.stdout).unwrap();
        assert_eq!((&told["up"], &told["verdict"]), (&3.into(), &"quorum".into()));
        let run = [&["run"], nodes, &["r", "--", "true"]].concat();
        assert_eq!(finish(with(&[], &run)).await.status.code(), Some(0));
    }
    let output = finish(with(&[], &["status", "--node", " , "])).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("no nodes"));
}

#[tokio::test]
async fn a_password_may_have_a_comma_and_is_not_shown() {
    let testbed = Testbed::builder().nodes(2).password("sEc,ReT%41");
    let testbed = testbed.start().await.unwrap();
    let nodes = testbed.urls().join(",").replace("%2C", ",");
    assert!(nodes.contains("sEc,ReT"), "{nodes}");
    let output = finish(with(&[], &["status", "--node", &nodes])).await;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));

    for nodes in [
        "redis://u:sEc,ReT",
        "redis://:sEc,ReT@127.0.0.1:x,redis://h",
        "redis://h,redis://u:sEc,ReT@",
        "redis://127.0.0.1:1,127.0.0.1:2",
    ] {
        let output = finish(with(&[], &["status", "--node", nodes])).await;
        let said = text(&output.stderr) + &text(&output.stdout);
        assert_eq!(output.status.code(), Some(2), "{said}");
        assert!(!said.contains("sEc") && !said.contains("ReT"), "{said}");
    }
}

#[tokio::test]
async fn hidden_nodes_are_not_passed_to_command() {
    let testbed = testbed().await;
    for (option, seen) in [(&[][..], true), (&["--hide-nodes"], false)] {
        let run = [&["run"], option, &["r", "--", "env"]].concat();
        let output = finish(with(&testbed.urls(), &run)).await;
        let shown = text(&output.stdout);
        assert!(shown.contains("QUORLOCK_RESOURCE=r\n"), "{shown}");
        assert_eq!(shown.contains("QUORLOCK_NODES="), seen, "{shown}");
        assert_eq!(shown.contains("redis://"), seen, "{shown}");
    }
}

#[tokio::test]
async fn non_utf8_node_list_is_rejected() {
    let mut command = with(&[], &["status"]);
    command.env("QUORLOCK_NODES", OsStr::from_bytes(b"redis://:p\xfcss@h"));
    let output = finish(command).await;
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(
        said.contains("QUORLOCK_NODES is not UTF-8") && !said.contains("ss@h"),
        "{said}"
    );
}

/// No node is contacted: there is none.
#[tokio::test]
async fn invalid_lock_name_is_rejected_at_once() {
    let long = "x".repeat(quorlock::MAX_RESOURCE_BYTES + 1);
    for (name, words) in [("", "empty"), ("job#fence", "#fence"), (&*long, "bytes")] {
        let mut run = with(&[nowhere()], &["run", name, "--", "true"]);
        let output = run.output().await.unwrap();
        let told = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{told}");
        assert!(told.contains(words), "{told}");
    }
}

#[tokio::test]
async fn warnings_are_printed_once() {
    let testbed = Testbed::builder().nodes(1).arg("maxmemory-policy", "allkeys-lru");
    let testbed = testbed.start().await.unwrap();
    let short = ["bench", "--duration", "100ms", "--tasks", "1"];
    for (command, on_stderr) in [
        (&["run", "r", "--", "true"][..], true),
        (&["status"], false),
        (&["status", "--json"], false),
        (&short, false),
    ] {
        let output = finish(with(&testbed.urls(), command)).await;
        let (said, shown) = (text(&output.stderr), text(&output.stdout));
        assert_eq!(output.status.code(), Some(0), "{said}");
        let counts = [&said, &shown].map(|text| text.matches("allkeys-lru").count());
        assert_eq!(
            counts,
            if on_stderr { [1, 0] } else { [0, 1] },
            "{command:?}: {said} {shown}"
        );
    }
}

#[tokio::test]
async fn run_warns_of_volatile_policy_only_on_request() {
    let testbed = Testbed::builder()
        .nodes(1)
        .arg("maxmemory-policy", "volatile-lru");
    let testbed = testbed.start().await.unwrap();
    for (command, is_warned) in [
        (&["run", "r", "--", "true"][..], false),
        (&["run", "-vv", "r", "--", "true"], true),
    ] {
        let output = finish(with(&testbed.urls(), command)).await;
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(0), "{said}");
        assert_eq!(said.contains("the node may evict keys"), is_warned, "{said}");
    }
}

#[tokio::test]
async fn warning_shared_by_nodes_is_printed_once() {
    let testbed = Testbed::builder().nodes(3).arg("maxmemory-policy", "allkeys-lru");
    let testbed = testbed.start().await.unwrap();
    let run = [
        "run",
        "--connect-grace=1m",
        "--connect-timeout=1m",
        "r",
        "--",
        "true",
    ];
    let said = text(&finish(with(&testbed.urls(), &run)).await.stderr);
    assert_eq!(said.matches("allkeys-lru").count(), 1, "{said}");
}

#[tokio::test]
async fn status_reports_guarded_nodes() {
    let testbed = Testbed::builder().nodes(3).arg("appendonly", "no");
    let testbed = testbed.arg("maxmemory-policy", "volatile-lru");
    let testbed = testbed.start().await.unwrap();
    let urls = testbed.urls();
    let output = finish(with(&urls, &["status"])).await;
    let shown = text(&output.stdout);
    assert_eq!(output.status.code(), Some(69), "{shown}");
    let node = testbed.nodes()[0].addr();
    assert!(shown.contains(&format!("{node}: up, restart guard: ")), "{shown}");
    assert!(
        shown.contains("3 of 3 nodes up, 2 needed: NO QUORUM YET: no locks for another "),
        "{shown}"
    );
    assert_eq!(shown.matches("flush or failover").count(), 1, "{shown}");
    assert!(!shown.contains("appendonly"), "{shown}");
    let warnings = Vec::from_iter(shown.lines().filter(|line| line.contains("maxmemory-policy is")));
    assert_eq!(warnings.len(), 1, "{shown}");
    for node in testbed.nodes() {
        assert!(warnings[0].contains(&node.addr().to_string()), "{shown}");
    }

    let output = finish(with(&urls, &["status", "--json", "--guard-window", "1h"])).await;
    let told: Json = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        (&told["up"], &told["ready"], &told["verdict"]),
        (&3.into(), &0.into(), &"restart_guard".into())
    );
    assert!(told["quorum_in_ms"].as_u64().unwrap() > 60_000, "{told}");
    for node in told["nodes"].as_array().unwrap() {
        assert_eq!(
            (&node["up"], &node["reason"]),
            (&true.into(), &"restart_guard".into())
        );
        assert!(
            node["trouble"]
                .as_str()
                .unwrap()
                .ends_with("(restart guard), because of a server start, flush or failover"),
            "{node}"
        );
    }

    for node in &testbed.nodes()[..2] {
        node.kill().await.unwrap();
    }
    let output = finish(with(&urls, &["status", "--json", "--connect-timeout", "200ms"])).await;
    let told: Json = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(69), "{told}");
    assert_eq!(
        (&told["verdict"], &told["quorum_in_ms"]),
        (&"no_quorum".into(), &Json::Null)
    );
    assert_eq!(told["nodes"][0]["reason"], "not_connected");
}

#[tokio::test]
async fn commands_warn_if_ttl_exceeds_guard_window() {
    let testbed = testbed().await;
    for (options, warned) in [
        // Without `--ttl`, the user has asked for no longer lease.
        (&["--guard-window", "29s"][..], None),
        (&["--ttl", "30s", "--guard-window", "29s"], Some("29s")),
        (&["--ttl", "30s", "--guard-window", "30s"], None),
        (&["--ttl", "2m"], Some("30s")),
        (&["--ttl", "2m", "--guard-window", "50s"], Some("50s")),
    ] {
        let run = [&["run"], options, &["r", "--", "true"]].concat();
        for command in [run, [&["status"], options].concat()] {
            let output = finish(with(&testbed.urls(), &command)).await;
            let said = text(&output.stderr);
            assert_eq!(output.status.code(), Some(0), "{said}");
            let window = said
                .split_once("the guard window of ")
                .map(|(_, rest)| &rest[..3]);
            assert_eq!(window, warned, "{command:?}: {said}");
        }
    }
}

#[tokio::test]
async fn counter_retention_option_is_applied() {
    let testbed = one_node().await;
    let left = |resource: &'static str| {
        let node = &testbed.nodes()[0];
        async move {
            match node
                .command(&["PTTL", &format!("quorlock:{resource}#fence")])
                .await
                .unwrap()
            {
                Value::Int(left) => left,
                other => panic!("{other:?}"),
            }
        }
    };
    for (resource, options, bounds) in [
        ("hour", &["--counter-retention", "1h"][..], 3_000_000..=3_600_000),
        ("forever", &["--counter-retention", "forever"], -1..=-1),
    ] {
        let run = [&["run"], options, &[resource, "--", "true"]].concat();
        assert_eq!(finish(with(&testbed.urls(), &run)).await.status.code(), Some(0));
        let left = left(resource).await;
        assert!(bounds.contains(&left), "{resource}: {left}");
        assert_eq!(common::cells::get(&testbed.nodes()[0], resource).await, 0);
    }
    // Without the option, the token is in the cell. A key exists only briefly, if the token is ahead in the node's first second.
    let usual = crate::support::json(&testbed.urls(), &["acquire", "usual"]).await;
    assert_eq!(
        usual["fencing_token"],
        common::cells::get(&testbed.nodes()[0], "usual").await
    );
    let left = left("usual").await;
    assert!(left == -2 || (0..200_000).contains(&left), "{left}");
    for command in [
        &["run", "--counter-retention", "1m", "r", "--", "true"][..],
        &["status", "--counter-retention", "1m"],
        &["doctor", "--counter-retention", "1m"],
        &["run", "--counter-retention", "soon", "r", "--", "true"],
        &[
            "run",
            "--counter-retention",
            "1h",
            "--no-fencing",
            "r",
            "--",
            "true",
        ],
    ] {
        let output = finish(with(&testbed.urls(), command)).await;
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{command:?}");
        assert!(said.contains("retention"), "{said}");
    }
}

/// The help of a command lists only its own exit codes.
#[tokio::test]
async fn each_command_documents_its_exit_codes() {
    for (command, codes) in [
        ("run", &[0, 2, 69, 71, 75, 78, 79, 126, 127][..]),
        ("acquire", &[0, 2, 69, 71, 75, 78]),
        ("extend", &[0, 2, 69, 71, 78, 79]),
        ("release", &[0, 2, 69, 71, 78, 79]),
        ("status", &[0, 2, 69, 71, 78]),
        ("doctor", &[0, 1, 2, 69, 71]),
        ("locks", &[0, 2, 69, 71, 78]),
        ("hold", &[0, 2, 69, 71, 75, 78, 79]),
        ("lead", &[2, 70, 71, 75, 78, 79, 126, 127]),
        ("leader", &[0, 1, 2, 69, 71, 78]),
        ("show", &[0, 2, 69, 71, 78]),
        ("jobs", &[0, 1, 2, 69, 71, 78]),
        ("break", &[0, 1, 2, 69, 71, 75, 78]),
        ("members", &[0, 2, 69, 71, 75, 78]),
        ("init", &[0, 2, 69, 71, 75, 78]),
        ("window", &[0, 2, 69, 71, 75, 78]),
        ("exporter", &[0, 2, 71]),
        ("top", &[0, 2, 71]),
        ("bench", &[0, 2, 69, 71, 78]),
        ("testbed", &[0, 2, 69, 71, 126, 127]),
        ("completions", &[0, 2, 71]),
        ("man", &[0, 2, 71]),
    ] {
        let shown = text(&finish(with(&[], &[command, "--help"])).await.stdout);
        let (_, table) = shown.split_once("Exit codes:").unwrap();
        let first = |line: &str| line.split_whitespace().next()?.parse::<u8>().ok();
        let told: Vec<u8> = table.lines().filter_map(first).collect();
        // A line that clap wrapped starts with neither a code nor the indentation of a second line.
        let rows = table.lines().skip_while(|line| first(line).is_none());
        for row in rows {
            let code = row.trim_start().starts_with(|c: char| c.is_ascii_digit());
            assert!(code || row.starts_with("       "), "{command}: {row}");
        }
        assert_eq!(told, codes, "{command}: {table}");
    }
}

/// Help and version stay text: they are no errors.
#[tokio::test]
async fn usage_error_is_a_json_event() {
    for (arguments, words) in [
        (&["--json"][..], "requires a subcommand"),
        (&["run", "--json"], "<RESOURCE> <COMMAND>..."),
        (&["--json", "run", "--frob", "r", "--", "true"], "'--frob'"),
        (
            &["run", "--ttl", "soon", "--json", "r", "--", "true"],
            "invalid value for '--ttl <DURATION>': expected",
        ),
        (
            &["acquire", "--export", "--json", "r"],
            "'--export' cannot be used with '--json'",
        ),
        (&["status", "--json"], "no nodes"),
        (
            &["status", "--json", "--config", "/no/such/file"],
            "the configuration file that --config names",
        ),
    ] {
        let output = finish(with(&[], arguments)).await;
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{said}");
        let error: Json = serde_json::from_str(&said).unwrap_or_else(|_| panic!("not one event: {said}"));
        assert_eq!(
            (&error["event"], &error["code"]),
            (&"error".into(), &2.into()),
            "{said}"
        );
        let message = error["message"].as_str().unwrap();
        assert!(
            message.contains(words) && !message.contains(['\n', '\u{1b}']),
            "{message}"
        );
        let for_eval = if arguments.contains(&"--export") {
            "(exit 2)\n"
        } else {
            ""
        };
        assert_eq!(text(&output.stdout), for_eval);
    }
    for arguments in [&["--json", "--version"][..], &["run", "--json", "--help"]] {
        let output = finish(with(&[], arguments)).await;
        assert_eq!(output.status.code(), Some(0));
        assert!(text(&output.stdout).starts_with(if arguments[1] == "--version" {
            "quorlock 0"
        } else {
            "Run a"
        }));
    }
    // This option is the command's.
    let output = finish(with(&[], &["run", "--frob", "r", "--", "env", "--json"])).await;
    assert!(text(&output.stderr).starts_with("error: unexpected"));
}
