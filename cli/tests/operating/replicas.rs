//! What monitoring reports while replicas do not acknowledge writes.

use common::{calls, master_with_replica};
use quorlock::testbed::Testbed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::exporter::get;
use crate::support::ports::reserve;
use crate::support::{Running, ends, eventually, tool, with};

/// Starts an exporter and a candidate with these `options`. Returns each with its URL.
async fn monitors(urls: &[String], options: &[&str]) -> [(Running, String); 2] {
    let start = |words: &[&str], rest: &[&str]| Running::start(with(urls, &[words, options, rest].concat()));
    let mut exporter = start(&["exporter", "--listen=127.0.0.1:0"], &[]);
    let mut lead = start(&["lead", "-v", "--listen=127.0.0.1:0"], &["job", "--", "cat"]);
    let of_exporter = exporter.line().await;
    loop {
        if let Some((_, url)) = lead.said().await.split_once("answering probes at ") {
            let of_lead = url.trim_end_matches("healthz").to_owned();
            return [(exporter, of_exporter), (lead, of_lead)];
        }
    }
}

async fn await_health(monitors: &[(Running, String)], status: u16) {
    for (_, url) in monitors {
        eventually("the health has changed", async || {
            get(url, "/healthz").await.0 == status
        })
        .await;
    }
}

/// The replica hangs, so its master still counts it as connected.
#[tokio::test]
async fn a_silent_replica_is_an_outage() {
    let testbed = master_with_replica(Testbed::builder()).await;
    let (urls, replica) = (&testbed.urls()[..1], &testbed.nodes()[1]);
    let monitors = monitors(urls, &["--acknowledged-by=1"]).await;
    await_health(&monitors, 200).await;

    replica.stop().unwrap();
    let output = ends(urls, "status --acknowledged-by=1", 69).await;
    assert!(output.contains("replicas have not acknowledged"), "{output}");
    await_health(&monitors, 503).await;
    let (_, metrics) = get(&monitors[0].1, "/metrics").await;
    assert!(metrics.contains("quorlock_exporter_gives_locks 0\n"), "{metrics}");

    replica.resume().unwrap();
    await_health(&monitors, 200).await;
    eventually("status recovers", async || {
        tool(urls, "status --acknowledged-by=1").await.0 == 0
    })
    .await;
}

/// The master hangs until the probe is sent, so the probe precedes the first test on any machine.
#[tokio::test]
async fn lead_answers_probes_before_its_first_test_of_the_replicas() {
    let testbed = master_with_replica(Testbed::builder()).await;
    let (master, replica, port) = (&testbed.nodes()[0], &testbed.nodes()[1], reserve());
    replica.stop().unwrap();
    master.stop().unwrap();
    let words = format!(
        "lead --acknowledged-by=1 --acknowledged-within=3s --connect-timeout=1m --listen={} job -- cat",
        port.addr
    );
    let _lead = Running::start(with(&testbed.urls()[..1], &Vec::from_iter(words.split(' '))));
    eventually("lead listens", async || {
        TcpStream::connect(port.addr).await.is_ok()
    })
    .await;
    let mut probe = TcpStream::connect(port.addr).await.unwrap();
    probe.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await.unwrap();
    master.resume().unwrap();

    let mut reply = String::new();
    probe.read_to_string(&mut reply).await.unwrap();
    assert!(reply.contains(" 200 OK"), "{reply}");
    let url = format!("http://{}/", port.addr);
    eventually("the test has failed", async || {
        get(&url, "/healthz").await.0 == 503
    })
    .await;
}

#[tokio::test]
async fn replicas_are_not_tested_without_the_option() {
    let testbed = crate::one_node().await;
    let urls = &testbed.urls();
    await_health(&monitors(urls, &[]).await, 200).await;
    ends(urls, "status", 0).await;
    assert_eq!(calls(&testbed.nodes()[0], "wait").await, 0);
}
