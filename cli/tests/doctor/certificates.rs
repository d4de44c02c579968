//! Client certificates that a server rejects, and keys that cannot be read.

use std::fs;

use quorlock::testbed::Testbed;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair};
use tempfile::TempDir;

use super::finds;
use crate::support::{Running, finish, keep_default_connect_timeout, outcome, text, with};

/// A server that wants client certificates. Its own certificate is also its authority, and is for servers only.
struct Server {
    urls: Vec<String>,
    certificate: String,
    key: String,
    testbed: Testbed,
    _folder: TempDir,
}

impl Server {
    async fn start(version: &str) -> Server {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).display().to_string();
        let (certificate, key) = (path("certificate"), path("key"));
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let pair = KeyPair::generate().unwrap();
        fs::write(&certificate, params.self_signed(&pair).unwrap().pem()).unwrap();
        fs::write(&key, pair.serialize_pem()).unwrap();
        let builder = Testbed::builder()
            .nodes(1)
            .tls(&certificate, &key, &certificate)
            .arg("tls-auth-clients", "yes")
            .arg("tls-protocols", version);
        let testbed = builder.start().await.unwrap();
        Server {
            urls: vec![testbed.nodes()[0].tls_url().unwrap()],
            certificate,
            key,
            testbed,
            _folder: folder,
        }
    }

    /// Returns the options of a client that reuses the server's certificate.
    fn options(&self) -> [&str; 6] {
        let certificate = &self.certificate;
        [
            "--tls-ca",
            certificate,
            "--tls-cert",
            certificate,
            "--tls-key",
            &self.key,
        ]
    }

    /// Asserts that `doctor` and `lead -q` both say these words.
    async fn assert_named(&self, options: &[&str], finding: &str, words: &str) {
        let expected = [finding, "all too_few_nodes"];
        let report = finds(words, &self.urls, options, 69, &expected).await.to_string();
        assert!(report.contains(words) && !report.contains("firewall"), "{report}");
        let arguments = [&["lead", "-q"], options, &["service", "--", "true"]].concat();
        let line = Running::start(with(&self.urls, &arguments)).said().await;
        assert!(line.contains(words), "{line}");
    }
}

#[tokio::test]
async fn client_certificate_for_servers_only_is_named() {
    keep_default_connect_timeout();
    for version in ["TLSv1.2", "TLSv1.3"] {
        let server = Server::start(version).await;
        let words = "extendedKeyUsage=clientAuth";
        server
            .assert_named(&server.options(), "0 not_connected", words)
            .await;
    }
}

#[tokio::test]
async fn a_wait_outlasts_a_certificate_for_servers_only() {
    let server = Server::start("TLSv1.3").await;
    let command = ["job", "--", "true"];
    let arguments = [&["run", "--wait", "forever"], &server.options()[..], &command].concat();
    let mut run = Running::start(with(&server.urls, &arguments));
    let line = run.said().await;
    assert!(line.contains("extendedKeyUsage=clientAuth"), "{line}");
    let node = &server.testbed.nodes()[0];
    common::tell(node, &["CONFIG", "SET", "tls-auth-clients", "no"]).await;
    assert_eq!(run.end().await.0, Some(0));
}

#[tokio::test]
async fn missing_client_certificate_is_a_possible_cause_in_tls_1_2() {
    let server = Server::start("TLSv1.2").await;
    let options = ["--tls-ca", &server.certificate];
    let words = "certificate may be missing";
    server.assert_named(&options, "0 not_connected", words).await;
}

#[tokio::test]
async fn encrypted_key_is_named() {
    let server = Server::start("TLSv1.3").await;
    let key = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    fs::write(&server.key, key).unwrap();
    let (code, output) = outcome(&server.urls, &[&["doctor"], &server.options()[..]].concat()).await;
    assert_eq!(code, 2, "{output}");
    assert!(
        output.contains("client key") && output.contains("unencrypted"),
        "{output}"
    );
}

#[tokio::test]
async fn variable_without_authorities_is_named() {
    let server = Server::start("TLSv1.3").await;
    let empty = tempfile::tempdir().unwrap();
    for (variable, value, cause) in [
        ("SSL_CERT_FILE", "/dev/null", "trusts no certificate authority"),
        (
            "SSL_CERT_DIR",
            empty.path().to_str().unwrap(),
            "trusts no certificate authority",
        ),
        ("SSL_CERT_FILE", "/no/such/file", "No such file"),
        ("SSL_CERT_FILE", "", "the system's certificate authorities"),
        ("SSL_CERT_DIR", "/no/such/directory", "No such file"),
    ] {
        let mut doctor = with(&server.urls, &["doctor"]);
        doctor
            .env_remove("SSL_CERT_FILE")
            .env_remove("SSL_CERT_DIR")
            .env(variable, value);
        let output = finish(doctor).await;
        let report = text(&output.stdout) + &text(&output.stderr);
        assert!(report.contains(cause) && report.contains(variable), "{report}");
        assert!(
            !report.contains("ca-certificates") && !report.contains("/no/such"),
            "{report}"
        );
    }
}

/// The verifier takes the trusted certificate for the issuer, and fails on the type of its key.
#[tokio::test]
async fn unknown_issuer_with_a_trusted_name_is_named() {
    let server = Server::start("TLSv1.3").await;
    // rcgen gives all certificates the same subject.
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let namesake = CertificateParams::default().self_signed(&key).unwrap();
    let trusted = server.testbed.folder().join("namesake");
    fs::write(&trusted, namesake.pem()).unwrap();
    let options = ["--tls-ca", trusted.to_str().unwrap()];
    let words = "unknown authority: trust it with TlsOptions::ca_pem (--tls-ca)";
    let report = finds(words, &server.urls, &options, 69, &["0 tls", "all too_few_nodes"]).await;
    assert!(report.to_string().contains(words), "{report}");
}

#[tokio::test]
async fn an_authority_with_a_byte_order_mark_is_trusted() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (certificate, key, marked) = (path("certificate"), path("key"), path("marked"));
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let other = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap();
    fs::write(&certificate, own.cert.pem()).unwrap();
    fs::write(&key, own.signing_key.serialize_pem()).unwrap();
    fs::write(&marked, format!("\u{feff}{}{}", own.cert.pem(), other.cert.pem())).unwrap();
    let builder = Testbed::builder().nodes(1).tls(&certificate, &key, &certificate);
    let testbed = builder.arg("tls-auth-clients", "no").start().await.unwrap();
    for variable in ["QUORLOCK_TLS_CA", "SSL_CERT_FILE"] {
        let mut show = with(&[testbed.nodes()[0].tls_url().unwrap()], &["show", "job"]);
        show.env(variable, &marked);
        let output = finish(show).await;
        assert!(output.status.success(), "{variable}: {}", text(&output.stderr));
    }
}
