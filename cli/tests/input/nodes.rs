//! Messages about nodes, and about missing ones.

use futures_util::future::join_all;
use quorlock::testbed::Testbed;

use crate::support::ports::nowhere;
use crate::support::{Running, finish, free, holder, text, with};
use crate::{secured, testbed};

/// Servers that were just started may have forgotten locks.
#[tokio::test]
async fn wait_for_fresh_nodes_is_reported() {
    let testbed = Testbed::builder().nodes(1).arg("appendonly", "no");
    let testbed = testbed.start().await.unwrap();
    let urls = testbed.urls();
    let output = finish(with(&urls, &["run", "--no-wait", "r", "--", "true"])).await;
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(69), "{said}");
    assert!(
        said.contains("the nodes grant no locks for another") && said.contains("--guard-wait"),
        "{said}"
    );
    let short = ["--ttl", "5s", "--guard-window", "5s", "--wait", "30s"];
    let waiting = [&["run"], &short[..], &["r", "--", "true"]].concat();
    assert_eq!(finish(with(&urls, &waiting)).await.status.code(), Some(0));
    testbed.nodes()[0].command(&["FLUSHALL"]).await.unwrap();
    let at_once = ["run", "-vv", "--no-wait", "--no-restart-guard", "r", "--", "cat"];
    let mut running = Running::start(with(&urls, &at_once));
    let mut said = String::new();
    // A second connection finds the incarnation as new as the first one did.
    while !said.contains("acquired") {
        said += &running.said().await;
    }
    let kill = ["CLIENT", "KILL", "TYPE", "normal"];
    testbed.nodes()[0].command(&kill).await.unwrap();
    while said.matches("node connected").count() < 2 {
        said += &running.said().await;
    }
    running.close_input();
    let (code, rest) = running.end().await;
    said += &rest;
    assert_eq!(code, Some(0), "{said}");
    let said = said.replacen("the restart guard is off", "", 1);
    assert!(
        said.contains("node is new, restarted or emptied") && !said.contains("restart guard"),
        "the message names the restart guard, which is off: {said}"
    );
}

#[tokio::test]
async fn no_quorum_error_lists_nodes_without_password() {
    let testbed = secured(5, "sEcReT").await;
    let urls = testbed.urls();
    assert_eq!(
        finish(with(&urls, &["run", "r", "--", "true"]))
            .await
            .status
            .code(),
        Some(0)
    );
    let dead = &testbed.nodes()[..3];
    for node in dead {
        node.kill().await.unwrap();
    }
    let options: Vec<&str> = urls.iter().flat_map(|url| ["--node", url]).collect();
    let checks = [&[][..], &["-vvv"], &["--json", "-vvv"]].map(async |output| {
        for (mut arguments, held) in [
            (vec!["run", "--connect-timeout", "1s", "r"], true),
            (vec!["status", "--connect-timeout", "1s"], false),
        ] {
            arguments.extend(output);
            arguments.extend(&options);
            if held {
                arguments.extend(["--", "echo", "ran"]);
            }
            let output = finish(with(&[], &arguments)).await;
            let said = text(&output.stderr) + &text(&output.stdout);
            assert_eq!(output.status.code(), Some(69), "{said}");
            for node in dead {
                assert!(said.contains(&node.addr().to_string()), "{said}");
            }
            assert!(!said.contains("sEcReT"), "{said}");
            assert!(!said.contains("\nran"), "{said}");
        }
    });
    join_all(checks).await;
}

#[tokio::test]
async fn conflicting_node_list_is_reported_once() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let mut holder = holder(&urls, "other").await;
    for wait in [&["--no-wait"][..], &["--wait", "500ms"]] {
        let run = [&["run"], wait, &["r", "--", "echo", "ran"]].concat();
        let output = finish(with(&urls[..1], &run)).await;
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(78), "{said}");
        let once = said.matches(&testbed.nodes()[1].addr().to_string()).count();
        assert_eq!(once, 1, "{said}");
    }
    holder.close_input();
    assert_eq!(holder.end().await, (Some(0), String::new()));
}

/// The command is looked up before the lock is acquired.
#[tokio::test]
async fn a_missing_command_is_found_before_anything_else() {
    let nowhere = [nowhere()];
    for command in ["quorlock-no-such-command", "/no/such/command"] {
        let output = finish(with(&nowhere, &["run", "r", "--", command])).await;
        assert_eq!(output.status.code(), Some(127), "{}", text(&output.stderr));
    }
}

#[tokio::test]
async fn a_wrong_password_is_named_but_not_shown() {
    let testbed = secured(1, "right").await;
    let url = testbed.urls()[0].replace("right", "wRoNg");
    for output in [&[][..], &["--json"], &["-vvv"]] {
        let arguments = ["run", "--connect-timeout", "30s", "--node", &url];
        let arguments = [&arguments[..], output, &["r", "--", "env"]].concat();
        let output = finish(with(&[], &arguments)).await;
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(69), "{said}");
        assert!(said.contains("the nodes refused the login: 127.0.0.1:"), "{said}");
        assert!(said.contains("authentication failed"), "{said}");
        assert!(!said.contains("out of reach"), "{said}");
        assert!(!said.contains("wRoNg"), "{said}");
    }
    let shown = text(&finish(with(&[url], &["status"])).await.stdout);
    assert!(
        shown.contains("NO QUORUM: the nodes refused the login"),
        "{shown}"
    );
    // The command does not learn the right password, either.
    let arguments = ["run", "-vvv", "--node", &testbed.urls()[0], "r", "--", "env"];
    let output = finish(with(&[], &arguments)).await;
    assert_eq!(output.status.code(), Some(0));
    let said = text(&output.stderr) + &text(&output.stdout);
    assert!(
        said.contains("QUORLOCK_RESOURCE=r") && !said.contains("right"),
        "{said}"
    );
}

#[tokio::test]
async fn space_in_password_is_reported() {
    for url in ["redis://:sEc ReT@127.0.0.1:1", "redis://u:sEc 1 ReT@127.0.0.1:1"] {
        for command in [
            with(&[url.into()], &["status"]),
            with(&[], &["status", "--node", url]),
        ] {
            let output = finish(command).await;
            let said = text(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{said}");
            assert!(said.contains("%20 for a blank"), "{said}");
            assert!(!said.contains("sEc") && !said.contains("ReT"), "{said}");
        }
    }
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn tls_settings_need_a_url_with_tls_unless_they_are_for_other_nodes() {
    use super::settings::{config, ends, set};

    let (testbed, directory) = (crate::one_node().await, tempfile::tempdir().unwrap());
    let (urls, name) = (testbed.urls(), [("QUORLOCK_TLS_SERVER_NAME", "redis")]);
    let error = ends(set(&urls, &[], &["status", "--tls-ca", "ca.pem"]), 2).await;
    assert!(
        error.contains("--tls-ca is set, but no node's URL uses TLS"),
        "{error}"
    );
    let error = ends(set(&urls, &name, &["status"]), 2).await;
    assert!(error.contains("QUORLOCK_TLS_SERVER_NAME is set"), "{error}");
    let file = config(directory.path(), "tls-server-name = 'redis'");
    ends(set(&urls, &[], &["status", "--config", &file]), 2).await;

    let file = config(
        directory.path(),
        "nodes = 'rediss://a.invalid'\ntls-server-name = 'redis'",
    );
    ends(set(&urls, &[], &["status", "--config", &file]), 0).await;
    ends(set(&urls, &name, &["status", "--node", &urls[0]]), 0).await;
    let inner = [env!("CARGO_BIN_EXE_quorlock"), "status"];
    let on_testbed = [&["run", "--testbed", "job", "--"][..], &inner].concat();
    ends(set(&[], &name, &on_testbed), 0).await;

    let (new, limit) = (nowhere().replace("redis:", "rediss:"), "--connect-timeout=1s");
    for change in [format!("--add={new}"), format!("--replace={}={new}", urls[0])] {
        let output = finish(set(&urls, &name, &["members", "change", "--yes", limit, &change])).await;
        assert_eq!(output.status.code(), Some(69), "{}", text(&output.stderr));
    }
}

#[tokio::test]
async fn warnings_reach_the_user() {
    let testbed = Testbed::builder()
        .nodes(1)
        .arg("maxmemory-policy", "allkeys-lru")
        .start()
        .await
        .unwrap();
    let output = finish(with(&testbed.urls(), &["run", "r", "--", "true"])).await;
    let said = text(&output.stderr);
    assert!(
        said.contains("warning: 127.0.0.1:") && said.contains("allkeys-lru"),
        "{said}"
    );
    let output = finish(with(&testbed.urls(), &["status"])).await;
    assert!(text(&output.stdout).contains("allkeys-lru"));
}

#[tokio::test]
async fn status_reports_down_nodes() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    testbed.nodes()[1].kill().await.unwrap();
    let output = finish(with(&urls, &["status"])).await;
    assert_eq!(output.status.code(), Some(0));
    let said = text(&output.stdout);
    assert!(
        said.contains(&format!("{}: up\n", testbed.nodes()[0].addr())),
        "{said}"
    );
    assert!(
        said.contains(&format!("{}: not connected", testbed.nodes()[1].addr())),
        "{said}"
    );
    assert!(said.contains("2 of 3 nodes up, 2 needed: quorum"), "{said}");
    // An inspection gives the same reason.
    let shown = text(&finish(with(&urls, &["show", "job"])).await.stdout);
    let down = said.lines().find(|line| line.contains("not connected")).unwrap();
    let (_, reason) = down.split_once("not connected: ").unwrap();
    assert!(
        shown.contains(&format!("unknown: not connected: {reason}")),
        "{shown}"
    );

    let output = finish(with(&urls, &["--json", "status"])).await;
    let told: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&told["up"], &told["quorum"]), (&2.into(), &2.into()));
    assert_eq!(told["nodes"][1]["up"], false);
}

/// The password is rotated twice.
#[tokio::test]
async fn password_file_and_command_are_reread() {
    let testbed = testbed().await;
    let folder = testbed.folder().to_owned();
    let file = folder.join("password");
    let rotate = async |password: &str| {
        for node in testbed.nodes() {
            let secret = format!(">{password}");
            let user = [
                "ACL",
                "SETUSER",
                "locker",
                "on",
                "resetpass",
                &secret,
                "~*",
                "&*",
                "+@all",
            ];
            node.command(&user).await.unwrap();
        }
        std::fs::write(&file, format!("{password}\n")).unwrap();
        for node in testbed.nodes() {
            node.command(&["CLIENT", "KILL", "USER", "locker"]).await.unwrap();
        }
    };
    rotate("first").await;
    let urls: Vec<String> = testbed
        .nodes()
        .iter()
        .map(|node| format!("redis://locker@{}", node.addr()))
        .collect();
    let from_a_file = format!("--password-file={}", file.display());
    let from_a_command = format!("--credentials-command=cat {}; echo 2s", file.display());
    let mut running = Vec::new();
    for (number, option) in [&from_a_file, &from_a_command].into_iter().enumerate() {
        let (name, marker) = (format!("r{number}"), format!("rotated{number}"));
        let script = format!(
            "echo ready; until [ -e {}/{marker} ]; do sleep 0.05; done",
            folder.display()
        );
        let arguments = [
            "run", "-v", "--json", "--ttl", "6s", option, &name, "--", "sh", "-c", &script,
        ];
        let mut one = Running::start(with(&urls, &arguments));
        assert_eq!(one.line().await, "ready");
        running.push(one);
    }
    for password in ["second", "third"] {
        rotate(password).await;
        for one in &mut running {
            one.event("renewed").await;
            one.event("renewed").await;
        }
    }
    for number in 0..running.len() {
        std::fs::write(folder.join(format!("rotated{number}")), "").unwrap();
    }
    for one in running {
        assert_eq!(one.end().await.0, Some(0));
    }
    free(&testbed).await;
}

#[tokio::test]
async fn missing_or_empty_password_file_is_a_usage_error() {
    let testbed = crate::one_node().await;
    let group = format!(
        "redis-sentinel://{}?sentinelServiceName=m",
        testbed.nodes()[0].addr()
    );
    std::fs::write(testbed.folder().join("empty"), "\n").unwrap();
    for (name, reason) in [
        ("missing", "No such file"),
        ("empty", "is empty"),
        (".", "directory"),
    ] {
        let file = testbed.folder().join(name).display().to_string();
        for (urls, option) in [
            (testbed.urls(), "--password-file"),
            (vec![group.clone()], "--sentinel-password-file"),
        ] {
            for command in ["run job -- true", "doctor", "status", "bench"] {
                let (name, rest) = command.split_once(' ').unwrap_or((command, ""));
                let line = format!("{name} --connect-timeout 100ms {option} {file} {rest}");
                let said = crate::support::ends(&urls, &line, 2).await;
                let said = said.lines().last().unwrap();
                assert!(said.contains(option) && said.contains(reason), "{said}");
                assert_eq!(said.contains(&file), reason != "No such file", "{said}");
            }
        }
        // Without sentinels, their password is never read.
        let unused = format!("run --sentinel-password-file {file} job -- true");
        crate::support::ends(&testbed.urls(), &unused, 0).await;
    }
}

#[tokio::test]
async fn late_password_file_is_named_and_waited_for() {
    let testbed = crate::secured(1, "right").await;
    let urls = [testbed.urls()[0].replace(":right@", "")];
    let file = testbed.folder().join("late");
    for line in [
        "run --connect-timeout 1m",
        "run --connect-timeout 1s --wait 1m",
        "lead --connect-timeout 1s",
    ] {
        let mut command = crate::support::quorlock(&urls);
        command.args(line.split(' ')).arg("--password-file").arg(&file);
        command.args(["job", "--", "true"]);
        let mut running = Running::start(command);
        let said = running.said().await;
        assert!(
            said.contains("--password-file cannot be used yet"),
            "{line}: {said}"
        );
        // Beyond the short connect timeout.
        tokio::time::sleep(std::time::Duration::from_millis(1_200)).await;
        std::fs::write(&file, "right").unwrap();
        let (code, said) = running.end().await;
        assert_eq!(code, Some(0), "{line}: {said}");
        std::fs::remove_file(&file).unwrap();
    }
}

/// A promoted replica gets the same guard as a restarted server, and a client cannot tell the two apart.
#[tokio::test]
async fn restart_guard_names_a_failover_among_its_causes() {
    let testbed = Testbed::builder().nodes(1).arg("appendonly", "no");
    let testbed = testbed.start().await.unwrap();
    let urls = testbed.urls();
    let redlock = quorlock::Redlock::builder()
        .urls(&urls)
        .connect_timeout(common::PATIENCE)
        .connect()
        .await
        .unwrap();
    let remaining = std::time::Duration::from_secs(1);
    let run = finish(with(&urls, &["run", "--no-wait", "r", "--", "true"])).await;
    let messages = [
        text(&run.stderr),
        redlock.lock("r").try_acquire().await.unwrap_err().to_string(),
        redlock.ready_within(remaining).await.unwrap_err().to_string(),
        redlock.nodes()[0].left_out.as_ref().unwrap().to_string(),
        quorlock::node::Fault::Replaced { remaining }.to_string(),
    ];
    // Only the advice for new nodes names a failover, so the advice does not count.
    let lacks_failover = |message: &&String| {
        !message
            .split("after a restart")
            .next()
            .unwrap()
            .contains("failover")
    };
    let lacking = Vec::from_iter(messages.iter().filter(lacks_failover));
    assert!(lacking.is_empty(), "{lacking:#?}");
}
