//! Password files, the credentials command and TLS files: how they are saved, and how they fail.

use std::fs;
use std::io::Write;
use std::path::Path;

use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use rustix::process::{Pid, Signal, kill_process};

use crate::secured;
use crate::support::ports::nowhere;
use crate::support::terminal::Terminal;
use crate::support::{
    Running, at_least, ends, eventually, finish, numbers, outcome, path_with_tool, text, with,
    with_tool_on_path,
};

/// Returns `text` as editors save it, each form with the name of its encoding.
fn as_saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let marked = format!("\u{feff}{text}");
    let utf_16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    vec![
        ("UTF-8", text.replace('\n', "\r\n").into()),
        ("UTF-8", format!("{text}\n\n").into()),
        ("UTF-8", text.trim_end().into()),
        ("UTF-16", utf_16(&marked)),
        ("UTF-16", utf_16(text)),
    ]
}

#[tokio::test]
async fn a_password_file_works_as_editors_save_it_or_its_encoding_is_named() {
    let testbed = secured(1, "sEcReT").await;
    let urls = [testbed.urls()[0].replace(":sEcReT@", "")];
    let file = testbed.folder().join("password").display().to_string();
    for (encoding, content) in as_saved("sEcReT\n") {
        fs::write(&file, &content).unwrap();
        let timeout = if encoding == "UTF-8" { "30s" } else { "1s" };
        let show = [
            "show",
            "--connect-timeout",
            timeout,
            "--password-file",
            &file,
            "job",
        ];
        let (code, output) = outcome(&urls, &show).await;
        assert_eq!(code == 0, encoding == "UTF-8", "{content:?}: {output}");
        assert_eq!(output.contains("UTF-8"), code != 0, "{content:?}: {output}");
    }
}

#[cfg(feature = "tls")]
#[test]
fn certificates_work_as_editors_save_them_or_their_encoding_is_named() {
    use quorlock::{NodeConfig, TlsOptions};

    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
    let both = format!("{certificate}{key}");
    let mut forms = as_saved(&both);
    forms.push(("UTF-8", format!("\u{feff}{certificate}\u{feff}{key}").into()));
    forms.push(("UTF-8", format!("\n{}", both.replace('\n', "\n\n")).into()));
    for (encoding, content) in forms {
        let trusting = || TlsOptions::new().ca_pem(&*certificate);
        for options in [
            TlsOptions::new().ca_pem(&*content),
            trusting().client_pem(&*content, &*key),
            trusting().client_pem(&*certificate, &*content),
        ] {
            let node = NodeConfig::from_url("rediss://127.0.0.1:1").unwrap();
            let error = node.with_tls(&options).err().map(|error| error.to_string());
            let names_encoding = error.as_ref().map(|error| error.contains("UTF-8"));
            assert_eq!(names_encoding, (encoding != "UTF-8").then_some(true), "{error:?}");
        }
    }
}

#[tokio::test]
async fn a_failed_command_is_not_quoted_but_its_own_stderr_is() {
    let cases = [
        ("sEcReT", "cannot find a program"),
        ("--sEcReT", "cannot find a program"),
        ("'a\nsEcReT\nb'", "cannot find a program"),
        ("echo sEcReT; echo sealed >&2; exit 3", "exit status: 3: sealed"),
        (
            "echo; echo sEcReT; echo sealed >&2",
            "no password in the first line of the output: sealed",
        ),
        ("yes sEcReT", "the output is longer than 1 MB"),
        ("a(sEcReT", "run the command with `sh -c`"),
        ("printf sealed >&2; sEcReT", "127: sealed: sh cannot find"),
        ("sEcReT; echo sealed >&2; exit 3", "3: sealed: sh reports"),
    ];
    // Side by side, because each waits for its whole timeout.
    join_all(cases.map(async |(command, cause)| {
        let option = format!("--credentials-command={command}");
        let (_, output) = outcome(&[nowhere()], &["status", "--connect-timeout=10s", &option]).await;
        assert!(output.contains(cause) && !output.contains("sEcReT"), "{output}");
    }))
    .await;
}

#[tokio::test]
async fn the_words_of_a_failed_command_do_not_decide_whether_the_job_runs() {
    let testbed = secured(1, "right").await;
    let urls = [testbed.urls()[0].replace(":right@", "")];
    for (number, words) in ["sealed", "Connection refused"].into_iter().enumerate() {
        // Only the first call fails. A single attempt would end at once if the node itself had refused.
        let script = format!(
            "if mkdir asked{number} 2>/dev/null; then echo 'vault: {words}' >&2; exit 1; fi; echo right"
        );
        let options = ["run", "--no-wait", "--credentials-command", &script];
        let mut run = with(&urls, &[&options[..], &["job", "--", "true"]].concat());
        run.current_dir(testbed.folder());
        let output = finish(run).await;
        assert_eq!(output.status.code(), Some(0), "{words}: {}", text(&output.stderr));
    }
}

#[tokio::test]
async fn a_password_from_a_pipe_serves_all_nodes_without_a_warning() {
    let testbed = secured(3, "right").await;
    let urls = Vec::from_iter(testbed.urls().iter().map(|url| url.replace(":right@", "")));
    for (script, code) in [
        ("echo right | quorlock show job --password-file /dev/stdin", 0),
        ("echo wrong | quorlock show job --password-file /dev/stdin", 69),
        (
            "mkfifo pipe; echo right >pipe & quorlock show job --password-file pipe",
            0,
        ),
    ] {
        let mut shell = with_tool_on_path("sh", &urls);
        shell.args(["-c", script]).current_dir(testbed.folder());
        let output = finish(shell).await;
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{script}: {stderr}");
        assert!(!stderr.contains("last good"), "{script}: {stderr}");
    }
}

/// Closes the tool's connections, and waits until it has logged in again.
async fn reconnect(testbed: &Testbed) {
    for node in testbed.nodes() {
        common::tell(node, &["CLIENT", "KILL", "TYPE", "normal"]).await;
        eventually("the client is back", async || {
            let clients = common::tell(node, &["CLIENT", "LIST", "TYPE", "normal"]).await;
            clients.as_str().unwrap().contains(" name=quorlock/")
        })
        .await;
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_typed_password_may_take_long_and_leaves_the_next_line_to_the_job() {
    let testbed = secured(3, "right").await;
    let urls = testbed.urls().join(",").replace(":right@", "");
    let run = "quorlock run -q --connect-timeout=3s --wait=1m --password-file /dev/stdin job -- sh -c";
    let job = ["echo ready; read line; echo \"got $line\""];
    let mut terminal = Terminal::start(&Vec::from_iter(run.split(' ').chain(job)), |command| {
        command.env("PATH", path_with_tool()).env("QUORLOCK_NODES", urls);
    });
    terminal.shows("still reading --password-file").await;
    terminal.press("right\n\x04");
    terminal.shows("ready").await;
    reconnect(&testbed).await;
    terminal.press("yes\n");
    terminal.shows("got yes").await;
    assert!(terminal.end().await.0.success());
}

/// Returns whether a process waits for the named pipe's next writer. If so, that process reads nothing.
fn has_reader(pipe: &Path) -> bool {
    tokio::net::unix::pipe::OpenOptions::new()
        .open_sender(pipe)
        .is_ok()
}

#[tokio::test]
async fn a_named_pipe_is_read_again_only_after_a_rejection() {
    let testbed = crate::one_node().await;
    let (node, pipe) = (&testbed.nodes()[0], testbed.folder().join("pipe"));
    common::tell(
        node,
        &["ACL", "SETUSER", "app", "on", ">old", "~*", "&*", "+@all"],
    )
    .await;
    let shell = |script| {
        let mut shell = with_tool_on_path("sh", &[format!("redis://app@{}", node.addr())]);
        shell.args(["-c", script]).current_dir(testbed.folder());
        Running::start(shell)
    };
    let mut running = shell(
        "mkfifo pipe; echo old >pipe & exec quorlock run --no-restart-guard --password-file pipe job -- sh -c 'echo ready; cat'",
    );
    assert_eq!(running.line().await, "ready");
    reconnect(&testbed).await;
    assert!(!has_reader(&pipe));

    let _writer = shell("echo new >pipe");
    common::tell(node, &["ACL", "SETUSER", "app", "resetpass", ">new"]).await;
    common::tell(node, &["CLIENT", "KILL", "USER", "app"]).await;
    eventually("the client has the new password", async || {
        let clients = common::tell(node, &["CLIENT", "LIST", "TYPE", "normal"]).await;
        clients.as_str().unwrap().contains(" user=app ")
    })
    .await;
    running.close_input();
    assert_eq!(running.end().await.0, Some(0));
}

#[tokio::test]
async fn a_named_pipe_without_a_writer_is_a_missing_file() {
    let testbed = secured(1, "right").await;
    let urls = [testbed.urls()[0].replace(":right@", "")];
    let shell = |script: &str| {
        let mut shell = with_tool_on_path("sh", &urls);
        shell.args(["-c", script]).current_dir(testbed.folder());
        shell
    };
    finish(shell("mkfifo pipe")).await;
    let commands = [
        "run -n job -- true",
        "run -w2 job -- true",
        "wait -w2 job",
        "leader job",
    ];
    join_all(commands.map(async |words| {
        let script =
            format!("QUORLOCK_CONNECT_TIMEOUT=1s QUORLOCK_PASSWORD_FILE=pipe exec quorlock -q {words}");
        let output = finish(shell(&script)).await;
        let stderr = text(&output.stderr);
        assert!(
            output.status.code() == Some(2) && stderr.contains("without a writer"),
            "{words}: {stderr}"
        );
    }))
    .await;

    // The second agent creates its pipe anew.
    for agent in ["echo right >pipe", "mkfifo new; mv new pipe; echo right >pipe"] {
        let mut lead = Running::start(shell(
            "exec quorlock lead --password-file pipe job -- echo leading",
        ));
        assert!(lead.said().await.contains("without a writer"));
        let _agent = Running::start(shell(agent));
        assert_eq!(lead.line().await, "leading");
        lead.end().await;
    }
}

#[tokio::test]
async fn a_named_pipe_with_a_writer_may_take_longer_than_the_connect_timeout() {
    let testbed = secured(1, "right").await;
    // Opening the pipe for both reading and writing does not block, so the writer is there before the tool.
    let script = "mkfifo pipe; exec 3<>pipe 4<&0; (read -r line <&4; echo $line >&3) & exec 3>&-
        exec quorlock run -q --connect-timeout=3s --wait=1m --password-file pipe job -- echo ran";
    let mut shell = with_tool_on_path("sh", &[testbed.urls()[0].replace(":right@", "")]);
    shell.args(["-c", script]).current_dir(testbed.folder());
    let mut running = Running::start(shell);
    assert!(running.said().await.contains("still reading"));
    running.send_line("right").await;
    assert_eq!(running.line().await, "ran");
}

/// With `-q`, the warning comes only after the connect timeout, so those commands must wait longer for a writer.
#[tokio::test]
async fn a_writer_that_comes_late_may_take_longer_than_the_connect_timeout() {
    let testbed = secured(1, "right").await;
    let handle = ends(&testbed.urls(), "acquire -q held", 0).await;
    let cases = [
        ("run --connect-timeout=8s job -- true", 0),
        ("run -q --connect-timeout=4s --wait=1m job -- true", 0),
        ("wait --connect-timeout=8s --no-wait free", 0),
        ("wait -q --connect-timeout=4s --wait=forever free", 0),
        ("leader --connect-timeout=8s vacant", 1),
        ("top --connect-timeout=8s", 0),
        ("release --connect-timeout=8s", 0),
    ];
    let tried = cases.iter().enumerate().map(async |(index, (words, code))| {
        let pipe = format!("pipe-{index}");
        let script = format!("mkfifo {pipe}; QUORLOCK_PASSWORD_FILE={pipe} exec quorlock {words}");
        let mut shell = with_tool_on_path("sh", &[testbed.urls()[0].replace(":right@", "")]);
        shell.args(["-c", &script]).current_dir(testbed.folder());
        shell.env("QUORLOCK_HANDLE", handle.trim());
        let mut running = Running::start(shell);
        let stderr = running.said().await;
        assert!(stderr.contains("without a writer"), "{words}: {stderr}");
        // Opening the pipe for reading, too, does not block if the command has ended.
        let path = testbed.folder().join(pipe);
        let mut writer = fs::File::options().read(true).write(true).open(path).unwrap();
        let stderr = running.said().await;
        assert!(stderr.contains("still reading"), "{words}: {stderr}");
        writer.write_all(b"right").unwrap();
        drop(writer);
        let (actual, stderr) = running.end().await;
        assert_eq!(actual, Some(*code), "{words}: {stderr}");
    });
    join_all(tried).await;
}

fn is_running(pid: u128) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn an_agent_of_the_command_neither_delays_the_job_nor_ends_with_it() {
    let testbed = secured(1, "right").await;
    let (node, pids) = (&testbed.nodes()[0], testbed.folder().join("pids"));
    // Both agents keep the command's output open.
    let script = "sleep 600 & echo $! >>pids; setsid sleep 600 & echo $! >>pids; echo right";
    let job = ["job", "--", "sh", "-c", "echo ready; exec sleep 600"];
    let arguments = [&["run", "--credentials-command", script], &job[..]].concat();
    let mut run = with(&[format!("redis://{}", node.addr())], &arguments);
    run.current_dir(testbed.folder());
    let mut running = Running::start(run);
    assert_eq!(running.line().await, "ready");
    let before = numbers(&pids).len();
    // The tool would kill a command that is still running.
    reconnect(&testbed).await;
    let agents = at_least(before + 2, &pids).await;
    running.signal(Signal::TERM);
    running.end().await;
    let ended = Vec::from_iter(agents.iter().filter(|pid| !is_running(**pid)));
    for pid in numbers(&pids).into_iter().filter(|pid| is_running(*pid)) {
        let _ = kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::KILL);
    }
    assert!(ended.is_empty(), "{ended:?} of {agents:?} have ended");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_hung_command_is_killed_with_its_pipeline_at_the_timeout_and_when_the_tool_dies() {
    let directory = tempfile::tempdir().unwrap();
    let pids = directory.path().join("pids");
    let script = "--credentials-command=sh -c 'echo $$ >>pids; exec sleep 600' | cat";
    let mut lead = with(
        &[nowhere()],
        &["lead", "--connect-timeout=1s", script, "job", "--", "true"],
    );
    lead.current_dir(&directory);
    let standby = Running::start(lead);
    let first = at_least(2, &pids).await[0];
    eventually("the first command has ended", async || !is_running(first)).await;
    standby.signal(Signal::KILL);
    eventually("all have ended", async || {
        !numbers(&pids).into_iter().any(is_running)
    })
    .await;
}
