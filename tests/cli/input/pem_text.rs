//! A private key's text in place of a path is never printed.

use quorlock::testbed::Testbed;
use quorlock::{CredentialsProvider, NodeConfig, Redlock, TlsOptions};

use super::settings::set;
use crate::support::{finish, text};

const SECRET: &str = "c2VjcmV0";
const URL: &str = "rediss://127.0.0.1:1";

/// Returns a key as a file has it, as an env file has it, without its first and last lines, and in Base64
/// after zero, one and two leading line breaks.
fn keys() -> Vec<String> {
    let body = format!("{SECRET}/{SECRET}\n").repeat(20);
    let key = format!("-----BEGIN PRIVATE KEY-----\n{body}-----END PRIVATE KEY-----\n");
    let on_one_line = format!("\"{}\"", key.replace('\n', "\\n"));
    let encoded = ["LS0tLS1CRUdJTiBQ", "Ci0tLS0tQkVHSU4g", "CgotLS0tLUJFR0lO"]
        .map(|opening| format!("{opening}{SECRET}"));
    let plain = [key, on_one_line, format!("MIGH{body}")];
    plain.into_iter().chain(encoded).collect()
}

#[track_caller]
fn assert_hidden(output: &str) {
    assert!(!output.contains(SECRET), "{output}");
    assert!(output.contains("PEM text, where a path is wanted"), "{output}");
}

#[tokio::test]
async fn the_tool_asks_for_a_path() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name).display().to_string();
    let (certificate, config) = (path("certificate"), path("config.toml"));
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(&certificate, generated.cert.pem()).unwrap();
    let status = ["status", "-vv", "--connect-timeout=100ms"];
    let with_certificate = [
        &status[..],
        &["--tls-ca", &certificate, "--tls-cert", &certificate],
    ]
    .concat();
    let with_authority = &with_certificate[..5];
    let check = async |variables: &[(&str, &str)], arguments: &[&str]| {
        let output = finish(set(&[URL.to_owned()], variables, arguments)).await;
        assert!(!output.status.success(), "{arguments:?}");
        assert_hidden(&(text(&output.stdout) + &text(&output.stderr)));
    };
    for key in &keys() {
        check(&[], &["run", "job", "--", key]).await;
        check(&[("QUORLOCK_TLS_KEY", key)], &with_certificate).await;
        check(&[("QUORLOCK_TLS_CA", key)], &status).await;
        check(&[("SSL_CERT_FILE", key), ("SSL_CERT_DIR", key)], &status).await;
        check(&[("QUORLOCK_PASSWORD_FILE", key)], with_authority).await;
        check(&[("QUORLOCK_CONFIG", key)], &status).await;
        check(&[("QUORLOCK_REDIS_SERVER", key)], &["testbed", "--", "true"]).await;
        check(&[], &[&with_certificate[..], &["--tls-key", key]].concat()).await;
        check(
            &[],
            &[&with_certificate[..], &["--json", "--tls-key", key]].concat(),
        )
        .await;
        check(&[], &["bench", &format!("--chart={key}")]).await;
        std::fs::write(&config, format!("tls_key = \'\'\'{key}\'\'\'")).unwrap();
        check(&[("QUORLOCK_CONFIG", &config)], &with_certificate).await;
    }
}

#[tokio::test]
async fn the_library_asks_for_a_path() {
    for key in &keys() {
        let node = || NodeConfig::from_url(URL).unwrap();
        let error = node().with_tls(&TlsOptions::new().ca_file(key)).unwrap_err();
        assert_hidden(&format!("{error} {error:?}"));

        let server = crate::one_node().await;
        let node = NodeConfig::from_url(&server.urls()[0]).unwrap();
        let builder = Redlock::builder().node(node.with_credentials(CredentialsProvider::file(key)));
        let error = builder.connect().await.unwrap_err();
        assert_hidden(&format!("{error} {error:?}"));

        let builder = Testbed::builder().nodes(1);
        for builder in [builder.clone().server(key), builder.tls(key, key, key)] {
            assert_hidden(&format!("{builder:?}"));
            let error = builder.start().await.unwrap_err();
            assert!(!format!("{error} {error:?}").contains(SECRET), "{error}");
        }
    }
}
