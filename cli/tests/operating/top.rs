//! Nodes and locks on a terminal, and without one.

use std::fs;
use std::num::NonZeroU16;
use std::process::Stdio;

use quorlock::testbed::Testbed;
use rustix::process::Signal;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::timeout;

use super::waiters::queue;
use crate::one_node;
use crate::support::terminal::Terminal;
use crate::support::{PATIENCE, Running, eventually, finish, holder, json, on_all, program, text, with};

const ROWS: NonZeroU16 = NonZeroU16::new(24).unwrap();
const COLUMNS: NonZeroU16 = NonZeroU16::new(80).unwrap();
const SIX: NonZeroU16 = NonZeroU16::new(6).unwrap();
const TWENTY: NonZeroU16 = NonZeroU16::new(20).unwrap();

fn on_a_terminal(urls: &[String]) -> Terminal {
    let nodes = urls.join(",");
    let script = format!("stty rows {ROWS} cols {COLUMNS}; exec \"$QUORLOCK\" top --every 200ms");
    let command = ["sh", "-c", &script];
    Terminal::start(&command, |command: &mut Command| {
        command.env("QUORLOCK", env!("CARGO_BIN_EXE_quorlock"));
        command.env("QUORLOCK_NODES", nodes).env("TERM", "xterm");
        command
            .env("QUORLOCK_LOG", "trace")
            .env("QUORLOCK_CONNECT_TIMEOUT", "30m");
    })
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn the_footer_says_how_long_a_break_waits() {
    let testbed = one_node().await;
    let (_redlock, lease) = super::long_keys::long_lease(&testbed, "sync").await;
    let mut terminal = on_a_terminal(&testbed.urls());
    let mut screen = vt100::Parser::new(ROWS, COLUMNS, 0);
    let operator = async {
        terminal.draws(&mut screen, "sync").await;
        terminal.press("b");
        terminal.draws(&mut screen, "[y/N] break sync?").await;
        terminal.press("y");
        terminal.draws(&mut screen, "waiting up to").await;
    };
    tokio::join!(operator, lease.asked_to_stop());
    let _ = lease.release().await;
    terminal.draws(&mut screen, "broken: the lock ended").await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_lock_is_found_and_broken() {
    let testbed = Testbed::start(3).await.unwrap();
    let urls = testbed.urls();
    let mut other = holder(&urls, "another").await;
    let held = holder(&urls, "nightly").await;
    for node in testbed.nodes() {
        eventually("the node has both keys", async || common::keys(node).await == 2).await;
    }
    let mut terminal = on_a_terminal(&urls);
    let mut screen = vt100::Parser::new(ROWS, COLUMNS, 0);
    terminal.draws(&mut screen, "quorum").await;
    terminal.draws(&mut screen, "nightly").await;
    terminal.press("/nightl");
    terminal.draws(&mut screen, "with: nightl_").await;
    terminal.press("\r");
    terminal.draws(&mut screen, "q quit").await;
    assert!(!screen.screen().contents().contains("another"));
    terminal.press("b");
    terminal.draws(&mut screen, "[y/N] break nightly?").await;
    terminal.press("n");
    terminal.draws(&mut screen, "not broken").await;
    terminal.press("b");
    terminal.draws(&mut screen, "[y/N] break nightly?").await;
    // A holder that does not answer is broken all the same.
    held.signal(Signal::STOP);
    terminal.press("y");
    terminal
        .draws(
            &mut screen,
            "broken: deleted on 3 of 3 nodes; check that the holder's job has ended: nightly",
        )
        .await;
    held.signal(Signal::CONT);
    // The lease was broken, so its command was ended.
    assert_eq!(held.end().await.0, Some(79));
    testbed.nodes()[0].kill().await.unwrap();
    terminal.draws(&mut screen, "not connected").await;
    // The log would disturb the screen.
    let shown = screen.screen().contents();
    assert!(
        !shown.contains("out of reach") && !shown.contains("quorlock::"),
        "{shown}"
    );
    terminal.press("q");
    let (status, rest) = terminal.end().await;
    assert!(status.success(), "{status}");
    // The screen from before is back.
    screen.process(rest.as_bytes());
    assert!(!screen.screen().alternate_screen(), "{rest:?}");
    other.close_input();
    other.end().await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn selected_lock_shows_its_waiters() {
    let testbed = one_node().await;
    on_all(
        &testbed,
        &[
            "MSET",
            "quorlock:job",
            "held",
            "quorlock:job#queue#views",
            &queue(300),
        ],
    )
    .await;
    let mut terminal = on_a_terminal(&testbed.urls());
    let mut screen = vt100::Parser::new(ROWS, COLUMNS, 0);
    terminal.draws(&mut screen, "held; 300 waiters").await;
    terminal
        .draws(
            &mut screen,
            "waiter 2 (writer): client 0000000002, since 2020-01-01T00:00:02Z",
        )
        .await;
    terminal.press("q");
    assert!(terminal.end().await.0.success());
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn top_restores_terminal_on_exit() {
    let testbed = one_node().await;
    let nodes = testbed.urls().join(",");
    let script = "stty rows 24 cols 80; before=$(stty -g); \"$QUORLOCK\" top; [ \"$before\" = \"$(stty -g)\" ] && echo as before";
    let mut terminal = Terminal::start(&["sh", "-c", script], |command| {
        command.env("QUORLOCK", env!("CARGO_BIN_EXE_quorlock"));
        command.env("QUORLOCK_NODES", nodes).env("TERM", "xterm");
    });
    terminal.shows("up").await;
    terminal.press("\x03");
    terminal.shows("as before").await;
    terminal.end().await;
}

/// A name of 100 letters, on 80 columns.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn long_name_keeps_holder_and_prompt_visible() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let name = format!("begin:{}:end", "0123456789".repeat(9));
    let mut held = holder(&urls, &name).await;
    let mut terminal = on_a_terminal(&urls);
    let mut screen = vt100::Parser::new(ROWS, COLUMNS, 0);
    terminal.draws(&mut screen, "9:end ").await;
    let shown = screen.screen().contents();
    let row = shown.lines().find(|row| row.contains("9:end ")).unwrap();
    assert!(
        row.starts_with("begin:0123") && row.contains("(pid ") && row.ends_with(')'),
        "{row}"
    );
    terminal.press("b");
    terminal.draws(&mut screen, "if it hangs").await;
    let joined = screen.screen().contents().replace('\n', "");
    assert!(joined.contains(&format!("[y/N] break {name}? Its")), "{joined}");
    terminal.press("n");
    terminal.draws(&mut screen, "not broken").await;
    // Too small for the question.
    terminal.resize(SIX.get(), TWENTY.get());
    screen.screen_mut().set_size(SIX, TWENTY);
    terminal.draws(&mut screen, "EXPIR NODES").await;
    terminal.press("b");
    terminal.draws(&mut screen, "enlarge the window").await;
    terminal.resize(ROWS.get(), COLUMNS.get());
    screen.screen_mut().set_size(ROWS, COLUMNS);
    terminal.draws(&mut screen, "EXPIRES").await;
    terminal.press("/nowhere\r");
    terminal.draws(&mut screen, "none with: nowhere").await;
    terminal.press("q");
    assert!(terminal.end().await.0.success());
    held.close_input();
    held.end().await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn key_press_quits_top_while_connecting() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    testbed.nodes()[0].kill().await.unwrap();
    let mut terminal = on_a_terminal(&urls);
    let mut screen = vt100::Parser::new(ROWS, COLUMNS, 0);
    terminal.draws(&mut screen, "connecting to the nodes").await;
    terminal.press("q");
    assert!(terminal.end().await.0.success());
}

#[tokio::test]
async fn top_prints_once_without_terminal() {
    let testbed = Testbed::start(3).await.unwrap();
    let urls = testbed.urls();
    let mut held = holder(&urls, "nightly").await;
    let output = finish(with(&urls, &["top"])).await;
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(
        said.contains("3 of 3 nodes up, 2 needed: quorum\n1 lock held\nnightly: held by "),
        "{said}"
    );
    let document = json(&urls, &["top"]).await;
    assert_eq!(document["status"]["verdict"], "quorum");
    assert_eq!(document["locks"][0]["resource"], "nightly");
    held.close_input();
    held.end().await;
}

#[tokio::test]
async fn long_list_indicates_truncation() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    // Prepares the node.
    assert!(
        finish(with(&urls, &["run", "first", "--", "true"]))
            .await
            .status
            .success()
    );
    for number in 0..201 {
        let key = format!("quorlock:{number}");
        let set = ["SET", &key, "data", "PX", "100000"];
        testbed.nodes()[0].command(&set).await.unwrap();
    }
    let document = json(&urls, &["top"]).await;
    assert_eq!(document["locks"].as_array().unwrap().len(), 200);
    assert_eq!(document["has_more"], true, "{document}");
    assert_eq!(document["held"], 201, "{document}");
}

/// As if the connection to the host had broken. `script` has the terminal, and is killed; the tool ignores that it is hung up on.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn top_fails_when_terminal_closes() {
    let testbed = one_node().await;
    let file = testbed.folder().join("status");
    let words = r#"trap "" HUP; stty rows 24 cols 80; "$QUORLOCK" top; echo $? >"$FILE""#;
    let mut script = program("script", &testbed.urls());
    script.args(["--quiet", "--flush", "--command", words, "/dev/null"]);
    script
        .env("QUORLOCK", env!("CARGO_BIN_EXE_quorlock"))
        .env("FILE", &file);
    script.env("TERM", "xterm").env("SHELL", "/bin/sh");
    let mut script = script
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut screen = script.stdout.take().unwrap();
    let mut shown = vt100::Parser::new(ROWS, COLUMNS, 0);
    let draws = async {
        while !shown.screen().contents().contains("q quit") {
            let mut more = Vec::new();
            assert_ne!(screen.read_buf(&mut more).await.unwrap(), 0);
            shown.process(&more);
        }
    };
    timeout(PATIENCE, draws).await.unwrap();
    script.kill().await.unwrap();
    eventually("the tool has ended", async || {
        fs::read_to_string(&file).is_ok_and(|status| status.ends_with('\n'))
    })
    .await;
    assert_eq!(fs::read_to_string(&file).unwrap(), "71\n");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn top_takes_no_end_of_a_lock_for_the_end_of_its_job() {
    let (_testbed, _hold, mut terminal, mut screen) =
        common::set_up("the holder answers in time", async || {
            let testbed = one_node().await;
            let mut hold = Running::start(with(&testbed.urls(), &["hold", "nightly"]));
            hold.line().await;
            let mut terminal = on_a_terminal(&testbed.urls());
            let mut screen = vt100::Parser::new(ROWS, COLUMNS, 0);
            terminal.draws(&mut screen, "nightly").await;
            terminal.press("b");
            terminal.draws(&mut screen, "[y/N] break nightly?").await;
            terminal.press("y");
            hold.line().await;
            hold.close_input();
            terminal.draws(&mut screen, "broken: ").await;
            let is_deleted = screen.screen().contents().contains("deleted on");
            (!is_deleted).then_some((testbed, hold, terminal, screen))
        })
        .await;
    let report = "broken: the lock ended after the request to stop; check that the holder's job";
    terminal.draws(&mut screen, report).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn one_of_several_readers_is_broken_by_its_owner() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let printed = async |words: &[&str]| {
        let output = finish(with(&urls, words)).await;
        assert!(output.status.success(), "{output:?}");
        text(&output.stdout)
    };
    let acquire = ["acquire", "-s", "nightly"];
    let (broken, kept) = (printed(&acquire).await, printed(&acquire).await);
    let mut terminal = on_a_terminal(&urls);
    let mut screen = vt100::Parser::new(ROWS, COLUMNS, 0);
    terminal.draws(&mut screen, "nightly").await;
    terminal.press("b");
    terminal.draws(&mut screen, "`quorlock break --owner`").await;
    printed(&[
        "break",
        "--now",
        "--owner",
        broken.split(':').nth(1).unwrap(),
        "nightly",
    ])
    .await;
    printed(&["release", kept.trim()]).await;
    printed(&["run", "-n", "nightly", "--", "true"]).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn empty_list_of_locks_names_its_prefix_on_a_terminal() {
    let testbed = Testbed::start(1).await.unwrap();
    let command = [env!("CARGO_BIN_EXE_quorlock"), "locks", "--key-prefix", "shop:"];
    let mut terminal = Terminal::start(&command, |command| {
        command.env(
            "QUORLOCK_NODES",
            format!("{}?restart_guard=off", testbed.urls()[0]),
        );
    });
    terminal.shows("no locks under the key prefix 'shop:'").await;
    assert!(terminal.end().await.0.success());
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn long_states_are_readable_in_80_columns() {
    let testbed = Testbed::start(3).await.unwrap();
    let urls = testbed.urls();
    common::tell(&testbed.nodes()[0], &["FLUSHALL"]).await;
    let settings = ["CONFIG", "SET", "min-replicas-to-write", "1"];
    let mut terminal = on_a_terminal(&urls);
    let mut screen = vt100::Parser::new(ROWS, COLUMNS, 0);
    terminal.draws(&mut screen, "restart guard: ").await;
    common::tell(&testbed.nodes()[1], &settings).await;
    // The fault's last words.
    terminal.draws(&mut screen, "promoted").await;
    let shown = screen.screen().contents();
    let shown = Vec::from_iter(shown.split_whitespace()).join(" ");
    let fault = quorlock::node::Fault::NoReplicas.to_string();
    assert!(shown.contains(&fault), "{shown}");
}
