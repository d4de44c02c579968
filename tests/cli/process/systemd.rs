//! The protocols of systemd under `lead` and `run`. The tests play the service manager.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use quorlock::testbed::Testbed;
use tokio::net::UnixDatagram;
use tokio::time::timeout;

use crate::one_node;
use crate::support::{PATIENCE, Running, holder, on_all, program};

/// Sets the variables that systemd sets for a unit's main process, and opens file descriptor 3 in place of a socket.
const AS_MAIN_PROCESS: &str =
    r#"export WATCHDOG_USEC=200000 WATCHDOG_PID=$$ LISTEN_PID=$$ LISTEN_FDS=1; exec "$@" 3</dev/null"#;

/// Prints the socket for its notifications, and whether the watchdog and the file descriptor are meant for it.
const SERVICE: &str =
    r#"echo "$NOTIFY_SOCKET"; [ "${WATCHDOG_PID:-$$} $LISTEN_PID" = "$$ $$" ] && true <&3; echo $?; cat"#;

struct Unit {
    manager: UnixDatagram,
    main: Running,
}

impl Unit {
    fn start(testbed: &Testbed, subcommand: &str) -> Unit {
        let path = testbed.folder().join(subcommand);
        let manager = UnixDatagram::bind(&path).unwrap();
        let mut sh = program("sh", &testbed.urls());
        sh.env("NOTIFY_SOCKET", path)
            .args(["-c", AS_MAIN_PROCESS, "sh", env!("CARGO_BIN_EXE_quorlock")])
            .args([subcommand, "--ttl=6s", "job", "--", "sh", "-c", SERVICE]);
        let main = Running::start(sh);
        Unit { manager, main }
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
    for (subcommand, passed_on) in [("lead", "ERRNO=2\n"), ("run", "STOPPING=1\nERRNO=2\n")] {
        let mut unit = Unit::start(&testbed, subcommand);
        let service = unit.service().await;
        service.send(b"READY=1\nSTATUS=serving").await.unwrap();
        assert_eq!(unit.until("serving").await, "READY=1\nSTATUS=serving\n");
        // A service that hangs must starve the watchdog.
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        service.send(b"STOPPING=1\nMAINPID=1\nERRNO=2").await.unwrap();
        assert_eq!(unit.next().await, passed_on);
        service.send(b"WATCHDOG=1").await.unwrap();
        assert_eq!(unit.next().await, "WATCHDOG=1\n");
        unit.main.close_input();
        assert_eq!(unit.main.end().await.0, Some(0));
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
