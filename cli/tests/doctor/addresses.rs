//! A name whose first address accepts connections and then drops them, as `::1` does under rootless Podman.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use common::forwarder::{Forwarder, unchanged};
use quorlock::testbed::Testbed;
use tokio::net::TcpListener;

use crate::support::{finish, text, unshare};

/// Listens on one port of two addresses. `working` leads to `server`, and `broken` drops each connection.
async fn listen(working: IpAddr, broken: IpAddr, server: SocketAddr) -> u16 {
    loop {
        let listener = TcpListener::bind((working, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        if let Ok(dropping) = TcpListener::bind((broken, port)).await {
            Forwarder::on(listener, server, || (unchanged, unchanged));
            tokio::spawn(async move { while dropping.accept().await.is_ok() {} });
            return port;
        }
    }
}

#[tokio::test]
async fn doctor_and_members_try_the_next_address_needs_namespaces() {
    let single = crate::one_node().await;
    let group = Testbed::builder().nodes(1).sentinels(1).start().await.unwrap();
    let (master, sentinel) = (group.nodes()[0].direct_addr(), group.sentinels()[0].direct_addr());
    let addresses = [2, 3].map(|last| IpAddr::from([127, 0, 0, last]));
    let hosts = single.folder().join("hosts");
    fs::write(
        &hosts,
        addresses.map(|address| format!("{address} twofold\n")).concat(),
    )
    .unwrap();
    let mut failures = Vec::new();
    // The resolver chooses the order, so each address is the broken one once.
    for [working, broken] in [addresses, [addresses[1], addresses[0]]] {
        let name_of = async |server| format!("twofold:{}", listen(working, broken, server).await);
        let of_group = |seed| format!("redis-sentinel://{seed}?sentinelServiceName=quorlock");
        for (url, address_map) in [
            (
                format!("redis://{}", name_of(single.nodes()[0].direct_addr()).await),
                String::new(),
            ),
            (of_group(name_of(sentinel).await), String::new()),
            (
                of_group(sentinel.to_string()),
                format!("{master}={}", name_of(master).await),
            ),
        ] {
            for subcommand in ["doctor", "members"] {
                let mut command = unshare(std::slice::from_ref(&url));
                command.args([
                    "--mount",
                    "sh",
                    "-c",
                    r#"mount --bind "$0" /etc/hosts && exec "$@""#,
                ]);
                command
                    .arg(&hosts)
                    .args([env!("CARGO_BIN_EXE_quorlock"), subcommand]);
                command.env("QUORLOCK_ADDRESS_MAP", &address_map);
                let output = finish(command).await;
                if !output.status.success() {
                    let output = text(&output.stdout) + &text(&output.stderr);
                    failures.push(format!("{subcommand} {url} {address_map}: {output}"));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
