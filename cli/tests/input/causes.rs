//! An error names the place that has given a value, and all that the tool knows of its cause, also with
//! `--quiet`.

use std::fs;

use super::settings::{config, ends, set};
use crate::secured;
use crate::support::ports::nowhere;
use crate::support::{Running, finish, keep_default_connect_timeout, outcome, text};

/// A password is still sent as it is, so only a rejection makes the error name the likely mistake.
#[tokio::test]
async fn a_rejected_password_is_named_with_its_place_and_its_likely_mistake() {
    let testbed = secured(1, "sEcReT").await;
    let urls = [testbed.urls()[0].replace(":sEcReT@", "")];
    let file = testbed.folder().join("password").display().to_string();
    let variables = [("QUORLOCK_PASSWORD_FILE", &*file), ("QUORLOCK_LOG", "off")];
    for (content, mistake) in [
        ("\u{feff}sEcReT\r\n", ", which begins with a byte-order mark"),
        ("sEcReT \n", ", which begins or ends with a blank"),
        ("\nsEcReT\n", ", which contains a line break"),
        ("\"sEcReT\"\n", ", which is in quotes"),
        ("s\0E\0c\0R\0e\0T\0", ", which contains zero bytes"),
        ("null\n", ", which is what jq or a template prints"),
        ("sEcReT2\n", ""),
    ] {
        fs::write(&file, content).unwrap();
        let hint = format!("has rejected the password from QUORLOCK_PASSWORD_FILE{mistake}");
        let run = ["run", "-q", "--connect-timeout=1m", "job", "--", "true"];
        let error = ends(set(&urls, &variables, &run), 69).await;
        assert_eq!(error.lines().count(), 1, "{error}");
        assert!(error.contains(&hint) && !error.contains("sEcReT"), "{error}");
    }

    fs::write(&file, "\u{feff}sEcReT").unwrap();
    for (command, code) in [("status", 69), ("doctor", 1)] {
        let stderr = ends(set(&urls, &variables, &[command, "--connect-timeout=1m"]), code).await;
        assert!(stderr.contains("byte-order mark"), "{command}: {stderr}");
    }
    let mut lead = Running::start(set(&urls, &variables, &["lead", "-q", "job", "--", "true"]));
    let warning = lead.said().await;
    assert!(
        warning.contains("keeps trying") && warning.contains("byte-order mark"),
        "{warning}"
    );
}

/// The server has got the secret with its line feed, as from `--requirepass $(PASSWORD)` in Kubernetes.
#[tokio::test]
async fn a_line_feed_after_a_secret_is_named() {
    let testbed = secured(1, "other").await;
    let node = &testbed.nodes()[0];
    common::tell(node, &["ACL", "SETUSER", "default", ">sEcReT\n"]).await;
    let run = ["run", "-q", "job", "--", "true"];
    let url = format!("redis://:sEcReT\n@{}", node.addr());
    let error = ends(set(std::slice::from_ref(&url), &[], &run), 2).await;
    assert!(error.contains("line feed") && error.contains("%0A"), "{error}");
    assert!(!error.contains("sEcReT"), "{error}");
    ends(set(&[url.replace('\n', "%0A")], &[], &run), 0).await;

    let urls = [format!("redis://{}", node.addr())];
    let file = testbed.folder().join("password").display().to_string();
    for (content, is_named) in [("sEcReT\n", true), ("sEcReT", false), ("other\n", false)] {
        fs::write(&file, content).unwrap();
        let (_, report) = outcome(&urls, &["doctor", "--password-file", &file]).await;
        let after_usual_cause = report.split_once("correct the user name").unwrap_or_default().1;
        assert_eq!(after_usual_cause.contains("line feed"), is_named, "{report}");
        assert_eq!(report.contains("line feed"), is_named, "{report}");
        assert!(!report.contains("sEcReT"), "{report}");
    }
    fs::write(&file, "sEcReT\n").unwrap();
    let error = ends(set(&urls, &[("QUORLOCK_PASSWORD_FILE", &file)], &run), 69).await;
    assert!(!error.contains("line feed"), "{error}");
}

#[tokio::test]
async fn a_quiet_job_that_loses_its_lock_names_the_rejected_password() {
    let testbed = secured(1, "old").await;
    let (node, file) = (&testbed.nodes()[0], testbed.folder().join("password"));
    common::tell(
        node,
        &["ACL", "SETUSER", "app", "on", ">old", "~*", "&*", "+@all"],
    )
    .await;
    fs::write(&file, "old").unwrap();
    let urls = [testbed.urls()[0].replace(":old@", "app@")];
    let variables = [("QUORLOCK_PASSWORD_FILE", file.to_str().unwrap())];
    let run = [
        "run",
        "-q",
        "--ttl=6s",
        "job",
        "--",
        "sh",
        "-c",
        "echo ready; exec cat",
    ];
    let mut running = Running::start(set(&urls, &variables, &run));
    assert_eq!(running.line().await, "ready");

    fs::write(&file, "\u{feff}new").unwrap();
    common::tell(node, &["ACL", "SETUSER", "app", "resetpass", ">new"]).await;
    common::tell(node, &["CLIENT", "KILL", "USER", "app"]).await;
    let (code, stderr) = running.end().await;
    assert!(code == Some(79) && stderr.contains("byte-order mark"), "{stderr}");
}

#[tokio::test]
async fn an_odd_password_is_not_blamed_unless_a_server_has_rejected_it() {
    keep_default_connect_timeout();
    let testbed = secured(1, "right").await;
    common::tell(&testbed.nodes()[0], &["ACL", "SETUSER", "default", ">'odd'"]).await;
    let run = [
        "run",
        "-q",
        "--credentials-command=echo \"'odd'\"",
        "job",
        "--",
        "true",
    ];
    let url = testbed.urls()[0].replace(":right@", "");
    assert_eq!(outcome(&[url], &run).await, (0, String::new()));
    let (code, error) = outcome(&[nowhere()], &run).await;
    assert!(code == 69 && !error.contains("password"), "{error}");
}

#[tokio::test]
async fn a_quiet_error_names_the_settings_that_had_no_effect() {
    let testbed = secured(1, "right").await;
    let url = testbed.urls()[0].replace(":right@", "");
    let file = config(testbed.folder(), "credentials-command = 'echo right'");
    for (variable, value, hint) in [
        (
            "QUORLOCK_PASWORD_FILE",
            "file",
            "no effect: QUORLOCK_PASWORD_FILE",
        ),
        (
            "QUORLOCK_CONFIG",
            &file,
            "line 1: credentials-command is not used",
        ),
        ("QUORLOCK_ADDRESS_MAP", "a:1=b:2", "the address map has no effect"),
    ] {
        let run = |url| {
            set(
                &[],
                &[(variable, value)],
                &["run", "-q", "--node", url, "job", "--", "true"],
            )
        };
        let error = ends(run(&url), 69).await;
        assert!(error.contains(hint) && error.lines().count() == 1, "{error}");
        let with_password = testbed.urls().remove(0);
        let quiet = ["run", "-q", "--node", &with_password, "job", "--", "false"];
        assert_eq!(ends(set(&[], &[(variable, value)], &quiet), 1).await, "");
    }
    let error = ends(set(&[], &[("QUORLOCK_NODE", &url)], &["show", "-q", "job"]), 2).await;
    assert!(error.contains("no effect: QUORLOCK_NODE"), "{error}");
}

#[tokio::test]
async fn a_command_that_prints_no_password_is_named_with_its_stderr() {
    let command = [(
        "QUORLOCK_CREDENTIALS_COMMAND",
        "(echo 'vault: sealed' >&2; exit 22) | cat",
    )];
    let run = ["run", "-q", "--connect-timeout=10s", "job", "--", "true"];
    let error = ends(set(&[nowhere()], &command, &run), 69).await;
    let cause = "QUORLOCK_CREDENTIALS_COMMAND: no password in the first line of the output: vault: sealed";
    assert!(error.contains(cause), "{error}");
}

#[tokio::test]
async fn a_missing_file_is_named_by_its_place_and_the_directory_of_a_relative_path() {
    keep_default_connect_timeout();
    let directory = tempfile::tempdir().unwrap();
    let working = directory.path().canonicalize().unwrap();
    let beside = working.join("etc");
    fs::create_dir(&beside).unwrap();
    let group = nowhere().replace("redis", "redis-sentinel") + "?sentinelServiceName=m";
    for (key, url) in [
        ("password-file", nowhere()),
        ("sentinel-password-file", group),
        #[cfg(feature = "tls")]
        ("tls-ca", nowhere().replace("redis", "rediss")),
    ] {
        let variable = format!("QUORLOCK_{}", key.replace('-', "_").to_uppercase());
        let error = async |in_file: &str, in_variable: &str, options: &[&str]| {
            config(&beside, &format!("nodes = [{url:?}]\n{key} = {in_file:?}"));
            let show = [
                "show",
                "-q",
                "--connect-timeout=100ms",
                "--config=etc/quorlock.toml",
                "job",
            ];
            let mut command = set(&[], &[(&variable, in_variable)], &[&show, options].concat());
            command.current_dir(&working);
            let stderr = ends(command, 2).await;
            assert!(!stderr.contains("sEcReT"), "{stderr}");
            stderr.lines().last().unwrap().to_owned()
        };
        let line = format!("etc/quorlock.toml: line 2: {key}");
        let option = format!("--{key}");
        let in_working = format!("a relative path begins in {}", working.display());
        for (error, place, is_in_working) in [
            (
                error("sEcReT", "", &[]).await,
                format!("{line} (relative to {})", beside.display()),
                false,
            ),
            (error("/sEcReT", "", &[]).await, line, false),
            (error("x", "sEcReT", &[]).await, variable.clone(), true),
            (error("x", "/sEcReT", &[]).await, variable.clone(), false),
            (error("x", "x", &[&option, "sEcReT"]).await, option.clone(), true),
        ] {
            assert!(error.contains(&format!("{place} cannot be used")), "{error}");
            assert_eq!(error.contains(&in_working), is_in_working, "{error}");
        }
    }
    let mut command = set(&[], &[("QUORLOCK_CONFIG", "missing")], &["status"]);
    command.current_dir(&working);
    let error = text(&finish(command).await.stderr);
    assert!(
        error.contains(&format!("begins in {}", working.display())),
        "{error}"
    );
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn a_faulty_tls_setting_is_told_from_the_others() {
    let directory = tempfile::tempdir().unwrap();
    let issue = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let own = issue();
    fs::write(
        directory.path().join("pem"),
        own.cert.pem() + &own.signing_key.serialize_pem(),
    )
    .unwrap();
    fs::write(
        directory.path().join("other"),
        issue().signing_key.serialize_pem(),
    )
    .unwrap();
    fs::write(directory.path().join("text"), "no PEM").unwrap();
    let [ca, cert, key] = ["QUORLOCK_TLS_CA", "QUORLOCK_TLS_CERT", "QUORLOCK_TLS_KEY"];
    for (variable, value, words) in [
        (ca, "text", "quorlock: QUORLOCK_TLS_CA cannot"),
        (cert, "text", "quorlock: QUORLOCK_TLS_CERT cannot"),
        (key, "missing", "quorlock: QUORLOCK_TLS_KEY cannot"),
        (
            key,
            "other",
            "quorlock: QUORLOCK_TLS_CERT and QUORLOCK_TLS_KEY cannot",
        ),
        (key, "", "only QUORLOCK_TLS_CERT is given"),
        (
            "QUORLOCK_TLS_SERVER_NAME",
            "a:1",
            "quorlock: QUORLOCK_TLS_SERVER_NAME cannot",
        ),
    ] {
        let variables = [(ca, "pem"), (cert, "pem"), (key, "pem"), (variable, value)];
        let mut command = set(&[nowhere().replace("redis", "rediss")], &variables, &["status"]);
        command.current_dir(&directory);
        let error = ends(command, 2).await;
        assert!(error.contains(words), "{error}");
    }
}

#[tokio::test]
async fn a_value_that_a_later_check_refuses_is_named_by_its_place() {
    keep_default_connect_timeout();
    let directory = tempfile::tempdir().unwrap();
    let (node, long) = (nowhere(), "x".repeat(2_000));
    for (key, value) in [
        ("ttl", "1ms"),
        ("guard-window", "400days"),
        ("connect-timeout", "0s"),
        ("key-prefix", &long),
        ("name", &long),
        ("nodes", &node.replace("//", "//app@")),
        ("nodes", &format!("{node},{node}")),
    ] {
        let nodes = if key == "nodes" { "#" } else { "nodes =" };
        let file = config(directory.path(), &format!("{nodes} {node:?}\n{key} = {value:?}"));
        let error = ends(set(&[], &[], &["run", "--config", &file, "job", "--", "true"]), 2).await;
        assert!(
            error.contains(&format!("line 2: {key}")) && !error.contains("line 1"),
            "{error}"
        );
    }
}
