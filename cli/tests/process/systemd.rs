//! The protocols of systemd under `lead` and `run`. The tests play the service manager.

use std::fs::{File, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use quorlock::testbed::Testbed;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::net::UnixDatagram;
use tokio::time::timeout;

use crate::one_node;
use crate::support::{PATIENCE, Running, free, holder, on_all, program};

/// Sets the variables that systemd sets for a unit's main process, and opens file descriptor 3 in place of a socket.
const AS_MAIN_PROCESS: &str = r#"export WATCHDOG_USEC=200000 WATCHDOG_PID=$$ LISTEN_PID=$$ LISTEN_FDS=1 SYSTEMD_EXEC_PID=$$; exec "$@" 3</dev/null"#;

/// Prints the socket for its notifications, and whether the watchdog and the file descriptor are meant for it.
const SERVICE: &str =
    r#"echo "$NOTIFY_SOCKET"; [ "${WATCHDOG_PID:-$$} $LISTEN_PID" = "$$ $$" ] && true <&3; echo $?; cat"#;

struct Unit {
    manager: UnixDatagram,
    main: Running,
    _folder: TempDir,
}

impl Unit {
    fn start(testbed: &Testbed, subcommand: &str) -> Unit {
        Unit::with(testbed, &[], subcommand, SERVICE)
    }

    /// Starts `script` under the tool's subcommand and options in `words`. `variables` are arguments of `env`.
    fn with(testbed: &Testbed, variables: &[&str], words: &str, script: &str) -> Unit {
        let folder = tempfile::tempdir_in(testbed.folder()).unwrap();
        let path = folder.path().join("manager");
        let manager = UnixDatagram::bind(&path).unwrap();
        let mut sh = program("sh", &testbed.urls());
        sh.env("NOTIFY_SOCKET", path)
            .args(["-c", AS_MAIN_PROCESS, "sh", "env"])
            .args(variables)
            .arg(env!("CARGO_BIN_EXE_quorlock"))
            .args(words.split(' '))
            .args(["--ttl=6s", "job", "--", "sh", "-c", script]);
        let main = Running::start(sh);
        Unit {
            manager,
            main,
            _folder: folder,
        }
    }

    /// Waits for the tool's end. Returns its exit code, and the messages that have not been read yet.
    async fn end(self) -> (Option<i32>, String) {
        let mut bytes = [0; 256];
        let mut messages = Vec::new();
        let mut end = std::pin::pin!(self.main.end());
        let code = loop {
            tokio::select! {
                (code, _) = &mut end => break code,
                length = self.manager.recv(&mut bytes) => messages.extend_from_slice(&bytes[..length.unwrap()]),
            }
        };
        let manager = self.manager.into_std().unwrap();
        while let Ok(length) = manager.recv(&mut bytes) {
            messages.extend_from_slice(&bytes[..length]);
        }
        (code, String::from_utf8(messages).unwrap())
    }

    /// Waits until the service runs, and returns a socket that sends notifications as the service does.
    async fn service(&mut self) -> UnixDatagram {
        let path = self.main.line().await;
        assert_eq!(self.main.line().await, "0", "the variables name another process");
        // systemd ignores all processes but the main one.
        let own = self.manager.local_addr().unwrap();
        assert_ne!(own.as_pathname().unwrap().to_str().unwrap(), path);
        // A service may change its user. Other users must not find the socket's name.
        let rights_of_others = |path: &Path| path.metadata().unwrap().mode() & 0o7;
        let path = Path::new(&path);
        assert_eq!(
            (rights_of_others(path), rights_of_others(path.parent().unwrap())),
            (0o6, 0o1)
        );
        // systemd-tmpfiles cleans only the folders that it can lock.
        let folder = File::open(path.parent().unwrap()).unwrap();
        assert!(matches!(folder.try_lock(), Err(TryLockError::WouldBlock)));
        let socket = UnixDatagram::unbound().unwrap();
        socket.connect(path).unwrap();
        socket
    }

    async fn next(&self) -> String {
        let mut bytes = [0; 256];
        let length = timeout(PATIENCE, self.manager.recv(&mut bytes)).await;
        String::from_utf8_lossy(&bytes[..length.unwrap().unwrap()]).into_owned()
    }

    async fn until(&self, words: &str) -> String {
        loop {
            let message = self.next().await;
            if message.contains(words) {
                return message;
            }
        }
    }
}

#[tokio::test]
async fn service_speaks_through_the_main_process() {
    let testbed = one_node().await;
    for subcommand in ["lead", "run"] {
        let mut unit = Unit::start(&testbed, subcommand);
        let service = unit.service().await;
        service.send(b"READY=1\nSTATUS=serving").await.unwrap();
        assert_eq!(unit.until("serving").await, "READY=1\nSTATUS=serving\n");
        // A service that hangs must starve the watchdog.
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        service.send(b"STOPPING=1\nMAINPID=1\nERRNO=2").await.unwrap();
        assert_eq!(
            unit.next().await,
            "ERRNO=2\n",
            "the sender is not the command itself"
        );
        service.send(b"WATCHDOG=1").await.unwrap();
        assert_eq!(unit.next().await, "WATCHDOG=1\n");
        unit.main.close_input();
        assert_eq!(unit.end().await.0, Some(0));
    }
}

#[tokio::test]
async fn standby_is_ready_and_feeds_the_watchdog_also_after_a_term() {
    let testbed = one_node().await;
    let mut leader = holder(&testbed.urls(), "job").await;
    let mut unit = Unit::start(&testbed, "lead");
    assert_eq!(unit.until("READY=1").await, "READY=1\nSTATUS=standing by\n");
    unit.until("WATCHDOG=1").await;

    leader.close_input();
    unit.service().await;
    unit.until("STATUS=leading").await;
    on_all(&testbed, &["SET", "quorlock:job", "another library's"]).await;
    unit.until("STATUS=standing by").await;
    unit.until("WATCHDOG=1").await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn only_the_command_of_run_may_stop_the_unit() {
    let testbed = one_node().await;
    let notify = r#"perl -MSocket -e 'socket S, AF_UNIX, SOCK_DGRAM, 0;
        send S, "STOPPING=1", 0, pack_sockaddr_un $ENV{NOTIFY_SOCKET} or die'"#;
    for (subcommand, before, is_passed_on) in
        [("run", "exec", true), ("run", "", false), ("lead", "exec", false)]
    {
        let script = format!("{before} {notify} && true");
        let (code, messages) = Unit::with(&testbed, &[], subcommand, &script).end().await;
        assert_eq!(code, Some(0));
        assert_eq!(
            messages.contains("STOPPING=1"),
            is_passed_on,
            "{subcommand} {before}"
        );
    }
}

#[tokio::test]
async fn waiting_run_extends_the_start_and_feeds_the_watchdog_of_a_slow_service() {
    let testbed = one_node().await;
    let mut other = holder(&testbed.urls(), "job").await;
    let mut unit = Unit::start(&testbed, "run --wait forever");
    for _ in 0..2 {
        assert_eq!(unit.until("EXTEND").await, "EXTEND_TIMEOUT_USEC=90000000\n");
    }
    other.close_input();
    let service = unit.service().await;
    service.send(b"STATUS=loading").await.unwrap();
    unit.until("loading").await;
    for _ in 0..8 {
        assert_eq!(unit.next().await, "WATCHDOG=1\n");
    }
    unit.main.close_input();
    assert_eq!(unit.end().await.0, Some(0));
}

#[tokio::test]
async fn run_is_ready_only_if_it_skips() {
    let testbed = one_node().await;
    let is_ready = async |variables: &[&str], words: &str, expected: i32| {
        let (code, messages) = Unit::with(&testbed, variables, words, "true").end().await;
        assert_eq!(code, Some(expected), "{words}");
        messages.contains("READY=1")
    };
    assert!(!is_ready(&[], "run --once-for monday", 0).await);
    assert!(is_ready(&[], "run --once-for monday", 0).await);
    assert!(!is_ready(&["SYSTEMD_EXEC_PID=1"], "run --once-for monday", 0).await);
    let _other = holder(&testbed.urls(), "job").await;
    assert!(is_ready(&[], "run --no-wait -E 0", 0).await);
    assert!(!is_ready(&[], "run --wait 1500ms", 75).await);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn relay_needs_no_temporary_folder() {
    let testbed = one_node().await;
    let of_unit = testbed.folder().to_str().unwrap();
    for (runtime, parent) in [(of_unit, of_unit), ("", "/dev/shm")] {
        let variables = ["TMPDIR=/proc", &format!("RUNTIME_DIRECTORY={runtime}")];
        let mut unit = Unit::with(&testbed, &variables, "run", SERVICE);
        let service = unit.service().await;
        let address = service.peer_addr().unwrap();
        let folder = address.as_pathname().unwrap().parent().unwrap();
        assert_eq!(folder.parent().unwrap(), Path::new(parent));
        service.send(b"READY=1").await.unwrap();
        unit.until("READY=1").await;
        unit.main.close_input();
        assert_eq!(unit.end().await.0, Some(0));
        assert!(!folder.exists());
    }
}

#[tokio::test]
async fn abort_of_the_watchdog_reaches_the_service_and_frees_the_lock() {
    let testbed = one_node().await;
    let script = r#"trap "exit 7" ABRT; echo up; while :; do sleep 0.02; done"#;
    for words in ["lead", "run --signal command"] {
        let mut unit = Unit::with(&testbed, &[], words, script);
        unit.main.line().await;
        unit.main.signal(Signal::ABORT);
        assert_eq!(unit.end().await.0, Some(7));
        free(&testbed).await;
    }
}

/// Leaves a worker that ignores TERM, and ends with its input. Prints the service's pid.
const WITH_HUNG_WORKER: &str = r#"ulimit -c 0; exec 4<&0; (trap "" TERM; echo $$; cat <&4) & wait"#;

#[tokio::test]
async fn a_crashed_job_with_a_hung_worker_lets_the_watchdog_expire() {
    let testbed = one_node().await;
    let mut unit = Unit::with(&testbed, &[], "run --kill-after=200ms", WITH_HUNG_WORKER);
    let service = Pid::from_raw(unit.main.line().await.parse().unwrap()).unwrap();
    kill_process(service, Signal::KILL).unwrap();
    while !unit.main.said().await.contains("stays locked") {}
    let silence = async { while timeout(Duration::from_secs(2), unit.next()).await.is_ok() {} };
    timeout(PATIENCE, silence)
        .await
        .expect("the watchdog is fed without end");
    // As systemd does.
    unit.main.signal(Signal::ABORT);
    assert_eq!(unit.end().await.0, Some(137));
    free(&testbed).await;
}

#[tokio::test]
async fn an_orderly_stop_feeds_the_watchdog_for_a_slow_worker() {
    let testbed = one_node().await;
    let mut unit = Unit::with(&testbed, &[], "run --kill-after=10ms", WITH_HUNG_WORKER);
    unit.main.line().await;
    unit.main.signal(Signal::TERM);
    for _ in 0..30 {
        unit.until("WATCHDOG=1").await;
    }
    unit.main.close_input();
    assert_eq!(unit.end().await.0, Some(143));
}

#[tokio::test]
async fn an_overdue_password_file_is_named_despite_quiet_and_in_the_status() {
    let testbed = crate::secured(1, "right").await;
    let _leader = holder(&testbed.urls(), "job").await;
    let file = testbed.folder().join("mistyped\nSTOPPING=1");
    // Only a file that exists is named.
    std::fs::write(&file, "").unwrap();
    let nodes = format!("QUORLOCK_NODES={}", testbed.urls()[0].replace(":right@", ""));
    let password = format!("QUORLOCK_PASSWORD_FILE={}", file.display());
    let mut unit = Unit::with(
        &testbed,
        &[&nodes, &password],
        "lead -q --connect-timeout=2s",
        SERVICE,
    );
    let ready = unit.until("READY=1").await;
    assert!(
        ready.contains("mistyped") && ready.lines().count() == 2,
        "{ready}"
    );
    assert!(unit.main.said().await.contains("mistyped"));
    std::fs::write(&file, "right").unwrap();
    unit.until("STATUS=standing by").await;
}

impl Unit {
    /// Ends the tool, and checks that it has printed nothing more.
    async fn ends_in_silence(self) {
        self.main.signal(Signal::TERM);
        assert_eq!(self.main.end().await.1, "");
    }
}

#[tokio::test]
async fn quiet_lead_names_a_wrong_password_once_and_recovers() {
    let testbed = crate::secured(1, "right").await;
    let _leader = holder(&testbed.urls(), "job").await;
    let nodes = format!(
        "QUORLOCK_NODES={}",
        testbed.urls()[0].replace(":right@", ":s3cret@")
    );
    let mut unit = Unit::with(&testbed, &[&nodes], "lead -q", SERVICE);
    for text in [unit.until("WRONGPASS").await, unit.main.said().await] {
        assert!(text.contains("password") && !text.contains("s3cret"), "{text}");
    }
    on_all(&testbed, &["ACL", "SETUSER", "default", ">s3cret"]).await;
    unit.until("STATUS=standing by").await;
    unit.ends_in_silence().await;
}

#[tokio::test]
async fn quiet_lead_names_a_wrong_password_after_a_term() {
    let testbed = crate::secured(1, "right").await;
    on_all(&testbed, &["ACL", "SETUSER", "default", ">old"]).await;
    let nodes = format!("QUORLOCK_NODES={}", testbed.urls()[0].replace(":right@", ":old@"));
    let unit = Unit::with(&testbed, &[&nodes], "lead -q", SERVICE);
    unit.until("STATUS=leading").await;
    on_all(&testbed, &["ACL", "SETUSER", "default", "<old"]).await;
    on_all(&testbed, &["CLIENT", "KILL", "TYPE", "normal"]).await;
    unit.until("WRONGPASS").await;
    on_all(&testbed, &["ACL", "SETUSER", "default", ">old"]).await;
    unit.until("STATUS=leading").await;
}

#[cfg(feature = "_tls")]
#[tokio::test]
async fn quiet_lead_names_a_rejected_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name);
    let issue = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let server = issue();
    std::fs::write(file("server"), server.cert.pem()).unwrap();
    std::fs::write(file("key"), server.signing_key.serialize_pem()).unwrap();
    std::fs::write(file("trusted"), issue().cert.pem()).unwrap();
    let builder = Testbed::builder()
        .nodes(1)
        .tls(file("server"), file("key"), file("server"));
    let testbed = builder.start().await.unwrap();
    let nodes = format!("QUORLOCK_NODES={}", testbed.nodes()[0].tls_url().unwrap());
    let trusted = format!("QUORLOCK_TLS_CA={}", file("trusted").display());
    let mut unit = Unit::with(&testbed, &[&nodes, &trusted], "lead -q", SERVICE);
    unit.until("the server's certificate").await;
    assert!(unit.main.said().await.contains("the server's certificate"));
    std::fs::write(file("trusted"), server.cert.pem()).unwrap();
    unit.until("STATUS=leading").await;
}

#[tokio::test]
async fn quiet_lead_says_nothing_in_an_outage() {
    let testbed = one_node().await;
    testbed.nodes()[0].stop().unwrap();
    let unit = Unit::start(&testbed, "lead -q --connect-timeout=1s");
    unit.until("STATUS=standing by").await;
    for _ in 0..10 {
        assert_eq!(unit.next().await, "WATCHDOG=1\n");
    }
    unit.ends_in_silence().await;
}

#[tokio::test]
async fn the_status_omits_the_stderr_of_a_credentials_command() {
    let testbed = crate::one_node().await;
    let command = "QUORLOCK_CREDENTIALS_COMMAND=echo 'Token: s3cret' >&2; exit 1";
    let mut unit = Unit::with(&testbed, &[command], "lead -q", SERVICE);
    let status = unit.until("no credentials").await;
    assert!(
        status.contains("the log") && !status.contains("s3cret"),
        "{status}"
    );
    assert!(unit.main.said().await.contains("Token: s3cret"));
}
