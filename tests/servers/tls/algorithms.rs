//! Certificates that `redis-cli` accepts, but whose algorithms ring lacks.
//!
//! rcgen cannot make them with ring, so the tests run `openssl`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use quorlock::cli::BuilderExt;
use quorlock::node::NodeState;
use quorlock::testbed::Testbed;
use quorlock::{NodeConfig, TlsOptions};
use tempfile::TempDir;

use super::{assert_refused, connect, works};

/// Replaces the system's configuration of `openssl`, whose default extensions differ between systems.
const CONFIG: &str = "[req]
distinguished_name = name
[name]
[authority]
basicConstraints = critical, CA:TRUE
[server]
subjectAltName = IP:127.0.0.1
";

/// Two authorities, `p384.pem` and `p521.pem`, and a certificate from each for the server's key `p256.key`.
struct Files(TempDir);

impl Files {
    fn make() -> Files {
        let files = Files(tempfile::tempdir().unwrap());
        fs::write(files.path("config"), CONFIG).unwrap();
        for (key, curve) in [
            ("p256", "prime256v1"),
            ("p384", "secp384r1"),
            ("p521", "secp521r1"),
        ] {
            files.openssl(&format!("ecparam -genkey -noout -name {curve} -out {key}.key"));
        }
        files.openssl("req -new -config config -subj /CN=server -key p256.key -out request");
        for (authority, digest, certificate) in [
            ("p521", "sha256", "signed-by-p521.pem"),
            ("p384", "sha512", "signed-with-sha512.pem"),
        ] {
            files.openssl(&format!(
                "req -new -x509 -sha256 -config config -extensions authority -subj /CN=authority \
                 -key {authority}.key -out {authority}.pem"
            ));
            files.openssl(&format!(
                "x509 -req -in request -{digest} -extfile config -extensions server -set_serial 1 \
                 -CA {authority}.pem -CAkey {authority}.key -out {certificate}"
            ));
        }
        files
    }

    fn openssl(&self, arguments: &str) {
        let mut openssl = Command::new("openssl");
        let output = openssl.args(arguments.split(' ')).current_dir(&self.0).output();
        let output = output.expect("`scripts/setup tests` installs openssl");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn trusting(&self, name: &str) -> TlsOptions {
        TlsOptions::new().ca_file(self.path(name))
    }

    /// Starts a server with this certificate and key. Returns it with its URL.
    async fn server(&self, certificate: &str, key: &str) -> (Testbed, String) {
        let builder = Testbed::builder().nodes(1);
        let builder = builder.tls(self.path(certificate), self.path(key), self.path("p521.pem"));
        let testbed = builder.start().await.unwrap();
        let url = testbed.nodes()[0].tls_url().unwrap();
        (testbed, url)
    }
}

/// The server itself has a P-256 key.
#[tokio::test]
async fn unsupported_signature_is_named_and_pinning_helps() {
    let files = Files::make();
    for (certificate, authority, words) in [
        ("signed-by-p521.pem", "p521.pem", "an authority with a P-521 key"),
        ("signed-with-sha512.pem", "p384.pem", "ECDSA with SHA-512"),
    ] {
        let (_testbed, url) = files.server(certificate, "p256.key").await;
        let refused = connect([url.clone()], &files.trusting(authority)).await;
        let text = refused.as_ref().unwrap_err().to_string();
        assert_refused(refused, words);
        assert!(text.contains("tls-aws-lc"), "{text}");
        works(&connect([url], &files.trusting(certificate)).await.unwrap()).await;
    }
}

/// The server ends the handshake before it shows its certificate, so the client can only name the possibility.
#[tokio::test]
async fn p521_key_of_the_server_is_a_possible_cause() {
    let files = Files::make();
    let (_testbed, url) = files.server("p521.pem", "p521.key").await;
    let node = NodeConfig::from_url(&url)
        .unwrap()
        .with_tls(&files.trusting("p521.pem"));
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
    let files = Files::make();
    let [certificate, key] = ["p521.pem", "p521.key"].map(|name| fs::read(files.path(name)).unwrap());
    let tls = files.trusting("p521.pem").client_pem(certificate, key);
    let node = NodeConfig::from_url("rediss://127.0.0.1").unwrap();
    let error = node.with_tls(&tls).unwrap_err().to_string();
    assert!(error.contains("P-521") && error.contains("tls-aws-lc"), "{error}");
}
