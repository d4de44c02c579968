//! The client resumes no TLS session, because a server without a session cache aborts such a handshake.

use std::fs;
use std::future::pending;

use common::forwarder::{Forwarder, unchanged};
use quorlock::testbed::Testbed;
use quorlock::{NodeConfig, TlsOptions};
use tokio::sync::watch;

use super::forwarded::tls_port;
use super::{Encrypted, HANDSHAKE_RECORD, server, works};

/// Forwards only TLS connections. While a handshake is slow, the client checks the port with plain text (T11), and the server would
/// log that check as a failed handshake. The first handshake waits for such a check, so that every machine sees one.
async fn without_plain_text(port: u16) -> Forwarder {
    let has_seen_check = watch::Sender::new(false);
    let filters = move || {
        let mut has_seen_check = Some(has_seen_check.clone());
        let requests = move |arrived: &mut Vec<u8>| {
            let is_handshake = arrived[0] == HANDSHAKE_RECORD;
            let chunk = unchanged(arrived)?;
            let Some(has_seen_check) = has_seen_check.take() else {
                return Some(chunk);
            };
            Some(chunk.after(async move {
                if is_handshake {
                    has_seen_check.subscribe().wait_for(|seen| *seen).await.unwrap();
                } else {
                    has_seen_check.send_replace(true);
                    pending().await
                }
            }))
        };
        (requests, unchanged)
    };
    Forwarder::start(([127, 0, 0, 1], port).into(), filters).await
}

#[tokio::test]
async fn server_without_session_cache_accepts_further_connections() {
    let builder = Testbed::builder().nodes(1).arg("tls-session-caching", "no");
    let encrypted = Encrypted::start_on(builder, &server("127.0.0.1"), true).await;
    let server = &encrypted.testbed.nodes()[0];
    let forwarder = without_plain_text(tls_port(server)).await;
    let (certificate, key) = encrypted.authority.issue("client");
    let tls = TlsOptions::new()
        .ca_pem(encrypted.authority.pem())
        .client_pem(certificate, key);
    let url = format!("rediss://:s3cret@{}", forwarder.addr());
    let node = NodeConfig::from_url(&url).unwrap().with_tls(&tls).unwrap();
    // The clients stay, because the server would also log a handshake that a dropped client has abandoned.
    let mut clients = Vec::new();
    for _ in 0..3 {
        let client = common::builder().node(node.clone()).connect().await.unwrap();
        works(&client).await;
        clients.push(client);
    }
    // The client would retry, so only the server shows a failed handshake.
    let log = fs::read_to_string(server.folder().join("server.log")).unwrap();
    assert!(
        log.contains("Ready to accept") && !log.contains("Error accepting"),
        "{log}"
    );
}
