//! Names, and the servers that they lead to.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use quorlock::testbed::TestNode;
use quorlock::{Redlock, RedlockBuilder};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use common::MOMENT;
use common::forwarder::{Forwarder, unchanged};

static NAMES: Mutex<BTreeMap<&str, Vec<IpAddr>>> = Mutex::new(BTreeMap::new());

/// Makes the name lead to these addresses.
pub(crate) fn lead(name: &'static str, to: &[SocketAddr]) {
    let mut names = NAMES.lock().unwrap();
    names.insert(name, to.iter().map(SocketAddr::ip).collect());
    write_hosts(&names);
}

/// Makes each name lead to its address, all at the same moment.
pub(crate) fn lead_all(leads: impl Iterator<Item = (&'static str, SocketAddr)>) {
    let mut names = NAMES.lock().unwrap();
    names.extend(leads.map(|(name, to)| (name, vec![to.ip()])));
    write_hosts(&names);
}

fn write_hosts(names: &BTreeMap<&str, Vec<IpAddr>>) {
    let mut hosts = String::new();
    for (name, addresses) in names {
        for address in addresses {
            writeln!(hosts, "{address} {name}").unwrap();
        }
    }
    // In one write: a resolver may be reading.
    let mut file = OpenOptions::new().write(true).open("/etc/hosts").unwrap();
    file.write_all(format!("{hosts:\n<4096}").as_bytes()).unwrap();
}

/// Makes all further look-ups hang: the hosts file becomes a pipe to which nobody writes.
pub(crate) fn hang_look_ups() -> impl Sized {
    let folder = tempfile::tempdir().unwrap();
    let script = "mkfifo pipe && mount --bind pipe /etc/hosts";
    let mounted = Command::new("sh")
        .args(["-c", script])
        .current_dir(&folder)
        .status();
    assert!(mounted.unwrap().success());
    folder
}

/// Binds one port on all of these addresses.
pub(crate) async fn one_port<const N: usize>(addresses: [&str; N]) -> [TcpSocket; N] {
    let bind = |address: &str, port: u16| {
        let socket = TcpSocket::new_v4().unwrap();
        socket
            .bind(SocketAddr::new(address.parse().unwrap(), port))
            .map(|()| socket)
    };
    loop {
        let first = bind(addresses[0], 0).unwrap();
        let port = first.local_addr().unwrap().port();
        let others = addresses[1..].iter().map(|address| bind(address, port));
        if let Ok(others) = others.collect::<Result<Vec<_>, _>>() {
            let sockets: Vec<TcpSocket> = [first].into_iter().chain(others).collect();
            return sockets.try_into().unwrap_or_else(|_| unreachable!());
        }
    }
}

/// Forwards connections to a node.
pub(crate) fn open(door: TcpSocket, node: &TestNode) -> SocketAddr {
    Forwarder::on(door.listen(64).unwrap(), node.direct_addr(), || {
        (unchanged, unchanged)
    })
    .addr()
}

/// Makes an address lose all first packets, as behind a firewall that drops them.
pub(crate) async fn swallow(door: TcpSocket) -> (SocketAddr, impl Sized) {
    let address = door.local_addr().unwrap();
    let listener = door.listen(0).unwrap();
    let mut waiting = Vec::new();
    while let Ok(connected) = timeout(MOMENT, TcpStream::connect(address)).await {
        waiting.push(connected.unwrap());
    }
    (address, (listener, waiting))
}

/// Returns settings for nodes that were just started. Names are resolved several times a second.
pub(crate) fn builder(url: String) -> RedlockBuilder {
    let window = Duration::from_millis(600);
    Redlock::builder()
        .url(url)
        .restart_guard(false)
        .guard_window(window)
}
