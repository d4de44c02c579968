//! A Unix socket that the user may not open.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;

use crate::support::{finish, program, text};

#[tokio::test]
async fn closed_socket_is_not_blamed_on_the_server_or_a_firewall_needs_root() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let _listener = UnixListener::bind(&path).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o000)).unwrap();
    let mut doctor = program("setpriv", &[format!("unix://{}", path.display())]);
    // Without this capability, root obeys the socket's permissions.
    doctor.args([
        "--inh-caps=-all",
        "--bounding-set=-dac_override",
        env!("CARGO_BIN_EXE_quorlock"),
        "doctor",
    ]);
    let output = finish(doctor).await;
    let report = text(&output.stdout);
    assert_eq!(output.status.code(), Some(69), "{report}");
    assert!(
        report.contains("unixsocketperm") && report.contains("socket's group"),
        "{report}"
    );
    assert!(
        !report.contains("firewall") && !report.contains("start the server"),
        "{report}"
    );
}
