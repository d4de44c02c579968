//! Two copies of `rendering_service.rs` over TLS, with blocking handlers, restarts by TERM, and stalled nodes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use common::{build_folder, eventually, tell, within};
use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use crate::tls::{Encrypted, server};

const RESTARTS: usize = 100;
const TTL: Duration = Duration::from_secs(4);
/// Long enough for clients to abandon their connections, and short enough for leases to survive.
const STALL: Duration = Duration::from_millis(1_300);

struct Service {
    process: Child,
    address: String,
}

impl Service {
    /// All copies append their output to one file, which orders it.
    async fn start(servers: &Encrypted, folder: &Path) -> Service {
        let output = File::options()
            .create(true)
            .append(true)
            .open(folder.join("output"))
            .unwrap();
        let start = output.metadata().unwrap().len() as usize;
        let process = Command::new(build_folder().join("examples/rendering_service"))
            .env("QUORLOCK_NODES", servers.urls().join(","))
            .env("QUORLOCK_TLS_CA", folder.join("ca.pem"))
            .env("QUORLOCK_GUARD_WINDOW", format!("{TTL:?}"))
            .env("TOKIO_WORKER_THREADS", "5")
            .stdout(output)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let address = || {
            let output = fs::read_to_string(folder.join("output")).unwrap();
            output[start..]
                .lines()
                .find_map(|line| Some(line.strip_prefix("listening on http://")?.to_owned()))
        };
        eventually("the service listens", async || address().is_some()).await;
        Service {
            process,
            address: address().unwrap(),
        }
    }

    async fn render(&self, invoice: usize, pages: u32) -> std::io::Result<usize> {
        let mut stream = TcpStream::connect(&self.address).await?;
        let request = format!("POST /invoices/{invoice}/render/{pages} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_end(&mut Vec::new()).await
    }
}

#[tokio::test]
#[ignore = "make trial NAME=service"]
async fn restarted_services_never_overlap_and_leave_no_lock() {
    fastrand::seed(1);
    let builder = Testbed::builder().nodes(3).arg("appendfsync", "no");
    let servers = Encrypted::start_on(builder, &server("127.0.0.1"), false).await;
    let (nodes, folder) = (servers.testbed.nodes(), tempfile::tempdir().unwrap());
    let folder = folder.path();
    fs::write(folder.join("ca.pem"), servers.authority.pem()).unwrap();
    let mut services = [
        Service::start(&servers, folder).await,
        Service::start(&servers, folder).await,
    ];
    // The restart guard of the new nodes.
    sleep(TTL * 3 / 2).await;
    for round in 0..RESTARTS {
        let stalled = &nodes[..[0, 0, 1, 0, 0, 3, 0][round % 7]];
        let is_long = round % 12 == 11;
        let load = join_all((0..16).map(async |caller| {
            let (service, invoice) = (&services[caller % 2], caller / 4);
            // One handler blocks its worker for longer than the TTL, while the other copy asks for its lock.
            for pages in [if is_long && caller == 0 { 450 } else { 1 }, 1, 0, 1] {
                let _ = service.render(invoice, pages).await;
            }
        }));
        let stopped = round / 5 % 2;
        let faults = async {
            sleep(Duration::from_millis(fastrand::u64(20..120))).await;
            stalled.iter().for_each(|node| node.stop().unwrap());
            let id = services[stopped].process.id().unwrap().to_string();
            assert!(Command::new("kill").arg(id).status().await.unwrap().success());
            if !stalled.is_empty() {
                sleep(STALL).await;
            }
            stalled.iter().for_each(|node| node.resume().unwrap());
        };
        tokio::join!(load, faults);
        assert!(services[stopped].process.wait().await.unwrap().success());
        for node in nodes {
            // A key that was left behind would stay for longer.
            within(TTL / 3, &format!("no lock after round {round}"), async || {
                tell(node, &["KEYS", "quorlock:invoice:?"])
                    .await
                    .as_array()
                    .unwrap()
                    .is_empty()
            })
            .await;
        }
        services[stopped] = Service::start(&servers, folder).await;
    }

    let output = fs::read_to_string(folder.join("output")).unwrap();
    let (mut in_work, mut holds) = (BTreeMap::new(), 0);
    for line in output.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["rendering", "invoice", invoice, ..] => {
                assert_eq!(in_work.insert(invoice, line), None, "{line}")
            }
            ["rendered", "invoice", invoice] => holds += usize::from(in_work.remove(invoice).is_some()),
            _ => {}
        }
    }
    println!("{RESTARTS} restarts, {holds} holds, no overlap, no lock left");
    assert!(holds > 10 * RESTARTS && in_work.is_empty());
}
