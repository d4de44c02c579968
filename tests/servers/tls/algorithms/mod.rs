//! Certificates that `redis-cli` accepts, but whose algorithms ring lacks.
//!
//! rcgen cannot make them with ring, so `openssl req` and `openssl ca` have made the files here. They are
//! valid until 2120.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorlock::cli::BuilderExt;
use quorlock::node::NodeState;
use quorlock::testbed::Testbed;
use quorlock::{NodeConfig, TlsOptions};

use super::{assert_refused, connect, works};

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tls/algorithms")
        .join(name)
}

fn trusting(name: &str) -> TlsOptions {
    TlsOptions::new().ca_file(file(name))
}

/// Starts a server with this certificate and key. Returns it with its URL.
async fn server(certificate: &str, key: &str) -> (Testbed, String) {
    let builder = Testbed::builder().nodes(1);
    let builder = builder.tls(file(certificate), file(key), file("p521.pem"));
    let testbed = builder.start().await.unwrap();
    let url = testbed.nodes()[0].tls_url().unwrap();
    (testbed, url)
}

/// The server itself has a P-256 key.
#[tokio::test]
async fn unsupported_signature_is_named_and_pinning_helps() {
    for (certificate, authority, words) in [
        ("signed-by-p521.pem", "p521.pem", "an authority with a P-521 key"),
        ("signed-with-sha512.pem", "p384.pem", "ECDSA with SHA-512"),
    ] {
        let (_testbed, url) = server(certificate, "p256.key").await;
        let refused = connect([url.clone()], &trusting(authority)).await;
        let text = refused.as_ref().unwrap_err().to_string();
        assert_refused(refused, words);
        assert!(text.contains("tls-aws-lc"), "{text}");
        works(&connect([url], &trusting(certificate)).await.unwrap()).await;
    }
}

/// The server ends the handshake before it shows its certificate, so the client can only name the possibility.
#[tokio::test]
async fn p521_key_of_the_server_is_a_possible_cause() {
    let (_testbed, url) = server("p521.pem", "p521.key").await;
    let node = NodeConfig::from_url(&url)
        .unwrap()
        .with_tls(&trusting("p521.pem"));
    let builder = common::builder()
        .node(node.unwrap())
        .connect_timeout(Duration::from_secs(1));
    let (redlock, _) = builder.connect_without_quorum().await.unwrap();
    common::eventually("the cause is named", async || {
        matches!(&redlock.nodes()[0].state, NodeState::Down(fault) if fault.to_string().contains("P-521"))
    })
    .await;
}

#[test]
fn p521_key_of_the_client_is_named() {
    let [certificate, key] = ["p521.pem", "p521.key"].map(|name| fs::read(file(name)).unwrap());
    let tls = trusting("p521.pem").client_pem(certificate, key);
    let node = NodeConfig::from_url("rediss://127.0.0.1").unwrap();
    let error = node.with_tls(&tls).unwrap_err().to_string();
    assert!(error.contains("P-521") && error.contains("tls-aws-lc"), "{error}");
}
