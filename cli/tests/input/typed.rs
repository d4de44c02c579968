//! Input as people type it, and as editors and env files leave it: the clean result, or a message that names the cause.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use super::settings::{config, ends, set, ttl};
use crate::support::ports::nowhere;
use crate::support::{finish, json, text, with};
use crate::{one_node, secured};

/// Returns all that the tool prints.
async fn printed(command: tokio::process::Command) -> String {
    let output = finish(command).await;
    text(&output.stdout) + &text(&output.stderr)
}

#[tokio::test]
async fn unusual_prefix_or_name_is_used_with_warning() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for (prefix, name, cause) in [
        ("app:\r", "job", "ends with a carriage return"),
        ("\"app:\"", "job", "is in quotes"),
        ("app: ", "job", "ends with a blank"),
        ("app: ;", "job ", "the name \"job \" ends with a blank"),
        ("${APP}:", "job", "not expanded"),
    ] {
        let acquire = [
            "acquire",
            "-q",
            "--no-restart-guard",
            "--key-prefix",
            prefix,
            name,
        ];
        // The option overrides the variable, which is then not checked.
        let said = ends(set(&urls, &[("QUORLOCK_KEY_PREFIX", prefix)], &acquire), 0).await;
        assert!(said.contains(cause), "{said}");
        let key = format!("{prefix}{name}");
        let exists = testbed.nodes()[0].command(&["EXISTS", &key]).await.unwrap();
        assert_eq!(exists.as_int(), Some(1), "{key:?}");
    }
    let handle = text(&finish(with(&urls, &["acquire", "job"])).await.stdout).replace('\n', "\r");
    let output = finish(set(&urls, &[("QUORLOCK_HANDLE", &handle)], &["extend", "-q"])).await;
    assert_eq!((output.status.code(), &*text(&output.stderr)), (Some(0), ""));
    let handle = handle.replace('\r', " \r");
    let said = printed(set(&urls, &[("QUORLOCK_HANDLE", &handle)], &["extend"])).await;
    assert!(said.contains("the handle ends with a blank"), "{said}");
}

#[tokio::test]
async fn no_lock_is_taken_under_a_name_with_an_invisible_character() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for (name, cause) in [
        ("job\r", "a carriage return"),
        ("job\r-daily", "a carriage return"),
        ("job\n", "a line break"),
        ("job\tdaily", "a tab"),
        ("\u{feff}job", "a byte-order mark"),
        ("daily-\u{feff}job", "a byte-order mark"),
        ("job\u{1b}[2J", "U+001B"),
        ("job\u{85}", "U+0085"),
    ] {
        for arguments in [
            &["run", "-q", name, "--", "true"][..],
            &["lead", name, "--", "true"],
            &["hold", name],
            &["acquire", "--json", name],
        ] {
            let stderr = ends(with(&urls, arguments), 2).await;
            assert!(stderr.contains(cause) && !stderr.contains(name), "{stderr:?}");
        }
        assert_eq!(json(&urls, &["show", name]).await["resource"], name);
    }
    // Persian needs the zero-width non-joiner, and emoji need the joiner.
    for name in [
        "nightly backup",
        "Rechnung/ä 料金",
        "نامه\u{200c}ها",
        "👩\u{200d}💻",
        r"C:\reports",
    ] {
        assert_eq!(json(&urls, &["acquire", name]).await["resource"], name);
    }
}

#[tokio::test]
async fn prefix_variable_with_leftovers_is_refused() {
    let testbed = one_node().await;
    let run = ["run", "--no-restart-guard", "job", "--", "true"];
    for prefix in [
        "\"app:\"",
        "''",
        "app:\r",
        " ",
        "app: # production",
        "$APP:",
        "#empty",
    ] {
        let stderr = ends(set(&testbed.urls(), &[("QUORLOCK_KEY_PREFIX", prefix)], &run), 2).await;
        assert!(
            stderr.contains("QUORLOCK_KEY_PREFIX") && stderr.contains("--key-prefix"),
            "{stderr}"
        );
    }
    let file = config(testbed.folder(), "key-prefix = 'my $app:'");
    for variable in [("QUORLOCK_KEY_PREFIX", "app#1:"), ("QUORLOCK_CONFIG", &file)] {
        ends(set(&testbed.urls(), &[variable], &run), 0).await;
    }
}

#[tokio::test]
async fn a_capital_m_is_ambiguous() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let file = config(testbed.folder(), "guard-window = '1h 5M'");
    for command in [
        with(&urls, &["acquire", "--ttl", "5M", "r"]),
        with(&urls, &["window", "5M"]),
        with(&urls, &["run", "--once-per", "1M", "r", "--", "true"]),
        set(&urls, &[("QUORLOCK_WAIT", "5M")], &["acquire", "r"]),
        with(&urls, &["acquire", "--config", &file, "r"]),
    ] {
        let stderr = ends(command, 2).await;
        assert!(stderr.contains("5m for five minutes, or 5months"), "{stderr}");
    }
    for value in ["5months", "5MIN", "5MS", "PT5M"] {
        ends(with(&urls, &["run", "--guard-wait", value, "r", "--", "true"]), 0).await;
    }
}

#[tokio::test]
async fn env_file_quirks_in_variables_are_handled() {
    let testbed = one_node().await;
    let nodes = format!("\u{feff}[\"{}\"]\r", testbed.urls()[0]);
    for (number, (flag, is_on)) in [
        ("1", true),
        ("TRUE\r", true),
        ("'yes'", true),
        ("0", false),
        ("\r", false),
    ]
    .into_iter()
    .enumerate()
    {
        let variables = [
            ("QUORLOCK_NODES", &*nodes),
            ("QUORLOCK_CONFIG", "/dev/null\r"),
            ("QUORLOCK_NO_FENCING", flag),
            ("QUORLOCK_TTL", "\"20S\"\r"),
            ("QUORLOCK_WAIT", "Forever"),
        ];
        let shown = printed(set(&[], &variables, &["acquire", &number.to_string()])).await;
        assert!(shown.contains(":20000:"), "{shown}");
        assert_eq!(shown.contains(":0:20000:"), is_on, "{flag:?}: {shown}");
    }
    // The mark stands in front of the first name in the file.
    let first = [("\u{feff}QUORLOCK_KEY_PREFIX", "app:")];
    let said = ends(set(&testbed.urls(), &first, &["show", "r"]), 0).await;
    assert!(said.contains("no effect: \\u{feff}QUORLOCK_KEY_PREFIX"), "{said}");
    let said = ends(with(&[format!("{},127.0.0.1:2", nowhere())], &["status"]), 2).await;
    assert!(said.contains("redis:// in front of every node"), "{said}");
}

#[tokio::test]
async fn config_accepts_variable_names_and_home_paths() {
    let testbed = secured(1, "pw").await;
    let folder = testbed.folder();
    fs::write(folder.join("password"), "pw\r\n").unwrap();
    let url = testbed.urls()[0].replace(":pw@", "");
    config(
        folder,
        &format!("\u{feff}node = '{url}'\r\npassword_file = '~/password'\r\nQUORLOCK_TTL = '20s'\r\n"),
    );
    let home = [("HOME", folder.to_str().unwrap())];
    let acquire = ["acquire", "--config=~/quorlock.toml", "r"];
    assert_eq!(ttl(set(&[], &home, &acquire)).await, "20000");
    config(folder, "guard_window = '1m'\nguard-window = '2m'");
    let said = ends(set(&[], &home, &acquire), 2).await;
    assert!(said.contains("is given twice"), "{said}");
}

#[tokio::test]
async fn unusual_password_is_sent_verbatim_and_reported() {
    let testbed = secured(1, "sEcReT ").await;
    let url = [format!("redis://{}", testbed.nodes()[0].addr())];
    let file = testbed.folder().join("password");
    for (content, cause, code) in [
        ("sEcReT \n", "ends with a blank", 0),
        ("\u{feff}sEcReT\r\n", "byte-order mark", 69),
        ("sEcReT\n# rotated\n", "line break", 69),
        ("\"sEcReT\"", "in quotes", 69),
    ] {
        fs::write(&file, content).unwrap();
        let show = [
            "show",
            "--connect-timeout=30s",
            "--password-file",
            file.to_str().unwrap(),
            "r",
        ];
        let said = ends(with(&url, &show), code).await;
        assert!(
            said.matches(cause).count() == 1 && !said.contains("sEcReT"),
            "{said}"
        );
    }
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn system_cas_are_needed_only_without_custom_ca() {
    let missing = [
        ("SSL_CERT_FILE", "/no/such/file"),
        ("SSL_CERT_DIR", "/no/such/folder"),
    ];
    let url = ["rediss://127.0.0.1:1".to_owned()];
    let said = ends(set(&url, &missing, &["status"]), 2).await;
    assert!(said.contains("the system's certificate authorities"), "{said}");
    // It gets as far as to read the file, which has no end.
    let said = ends(set(&url, &missing, &["status", "--tls-ca", "/dev/zero"]), 2).await;
    assert!(
        said.contains("/dev/zero: the file is longer than 16 MB"),
        "{said}"
    );
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn unreadable_home_is_skipped_but_not_config_dir() {
    // For the programs that this thread starts: root may enter any folder. Other users cannot do this, and need not.
    #[cfg(target_os = "linux")]
    {
        use rustix::thread::{CapabilitySet, remove_capability_from_bounding_set};
        for capability in [CapabilitySet::DAC_OVERRIDE, CapabilitySet::DAC_READ_SEARCH] {
            let _ = remove_capability_from_bounding_set(capability);
        }
    }
    let testbed = one_node().await;
    let home = testbed.folder().join("home");
    let own = home.join(".config/quorlock");
    fs::create_dir_all(&own).unwrap();
    let variables = [
        ("QUORLOCK_CONFIG", ""),
        ("XDG_CONFIG_HOME", ""),
        ("HOME", home.to_str().unwrap()),
    ];
    for (closed, code) in [(&home, 0), (&own, 2)] {
        fs::set_permissions(closed, Permissions::from_mode(0o000)).unwrap();
        ends(set(&testbed.urls(), &variables, &["show", "r"]), code).await;
        fs::set_permissions(closed, Permissions::from_mode(0o700)).unwrap();
    }
}

#[tokio::test]
async fn password_in_socket_url_is_detected() {
    let folder = tempfile::tempdir().unwrap();
    for parameter in ["password", "pass"] {
        let socket = folder.path().join("socket");
        let file = config(
            folder.path(),
            &format!("nodes = 'unix://{}?{parameter}=pw'", socket.display()),
        );
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        let said = ends(
            with(&[], &["status", "--connect-timeout=100ms", "--config", &file]),
            69,
        )
        .await;
        assert!(said.contains("all users may read it"), "{said}");
    }
}

#[tokio::test]
async fn all_commands_escape_names_for_terminal() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let name = "a\u{1b}[2J\u{9b}\u{202e}\nforged";
    // Only the library takes a lock of this name.
    let builder = quorlock::Redlock::builder().urls(&urls).name(name);
    let redlock = builder.connect_timeout(common::PATIENCE).connect().await.unwrap();
    let handle = &*redlock
        .lock(name)
        .await
        .unwrap()
        .try_detach()
        .unwrap()
        .unwrap()
        .to_string();
    assert!(handle.ends_with(":a%1B[2J%C2%9B%E2%80%AE%0Aforged"), "{handle:?}");
    assert_eq!(json(&urls, &["show", name]).await["resource"], name);
    let mut holder = crate::support::Running::start(with(
        &urls,
        &["run", "--name", name, "r", "--", "sh", "-c", "echo; cat"],
    ));
    holder.line().await;
    for arguments in [
        &["extend", handle][..],
        &["show", name],
        &["show", "--json", name],
        &["locks"],
        &["locks", "--holders"],
        &["leader", name],
        &["members"],
        &["top"],
        &["run", "--no-wait", "r", "--", "true"],
        &["wait", "--no-wait", name],
        &["release", handle],
        &["break", name],
    ] {
        let shown = printed(with(&urls, arguments)).await;
        let acts = shown.contains(['\u{1b}', '\u{9b}', '\u{202e}']) || shown.contains("\nforged");
        assert!(shown.contains("forged") && !acts, "{arguments:?}: {shown:?}");
    }
    holder.close_input();
    assert_eq!(holder.end().await.0, Some(0));
}

#[tokio::test]
async fn no_bad_value_reaches_the_terminal() {
    for line in [
        "@",
        "status @",
        "show --@",
        "acquire --ttl=1@ r",
        "acquire -E@ r",
        "run --signal=@ r -- true",
        "status --config=@",
        "status --node=@",
        "bench --chart=@",
    ] {
        let mut command = with(&[], &[]);
        command.args(
            line.split(' ')
                .map(|word| word.replace('@', "a\u{1b}[2J\u{9b}\u{202e}\r\nforged")),
        );
        // Without colours, clap strips some of the sequences itself.
        command.env("CLICOLOR_FORCE", "1");
        let said = ends(command, 2).await;
        let acts = ["\u{1b}[2J", "\u{9b}", "\u{202e}", "\r", "\nforged"]
            .iter()
            .any(|raw| said.contains(raw));
        assert!(!said.contains("forged") && !acts, "{line}: {said:?}");
    }
}

#[tokio::test]
async fn empty_prefix_variable_warns_and_keeps_the_default() {
    let testbed = one_node().await;
    for (options, key, is_warned) in [
        (&[][..], "quorlock:job", true),
        (&["--key-prefix", ""], "job", false),
    ] {
        let acquire = [&["acquire", "-q", "--no-restart-guard", "job"], options].concat();
        let said = ends(set(&testbed.urls(), &[("QUORLOCK_KEY_PREFIX", "")], &acquire), 0).await;
        assert_eq!(said.contains("QUORLOCK_KEY_PREFIX is empty"), is_warned, "{said}");
        let exists = testbed.nodes()[0].command(&["EXISTS", key]).await.unwrap();
        assert_eq!(exists.as_int(), Some(1), "{key}");
    }
}

#[tokio::test]
async fn overflowing_or_oversized_values_get_a_short_error() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let long = format!("1{}", "x".repeat(10_000));
    for value in ["18446744073709551615s 1000000000ns", long.as_str()] {
        let file = config(testbed.folder(), &format!("ttl = '{value}'"));
        for command in [
            with(&urls, &["acquire", "--ttl", value, "r"]),
            with(&urls, &["acquire", "--wait", value, "r"]),
            set(&urls, &[("QUORLOCK_TTL", value)], &["acquire", "r"]),
            with(&urls, &["acquire", "--config", &file, "r"]),
        ] {
            let said = ends(command, 2).await;
            assert!(said.contains("write 30s") && said.len() < 3_000, "{said}");
        }
    }
    for options in [
        &["--once-for"][..],
        &["--once-per=day", "--tz"],
        &["--config"],
        &["--address-map"],
    ] {
        let run = [&["run"], options, &[long.as_str(), "r", "--", "true"]].concat();
        let said = ends(with(&urls, &run), 2).await;
        assert!(said.len() < 3_000, "{said}");
    }
    let said = ends(with(&urls, &["run", "r", "--", &long]), 127).await;
    assert!(said.len() < 3_000, "{said}");
    let run = [
        "run",
        "--kill-after=18446744073709551615s 999ms",
        "r",
        "--",
        "true",
    ];
    let said = ends(with(&urls, &run), 2).await;
    assert!(said.contains("is too long for --ttl"), "{said}");
}
