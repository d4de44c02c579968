//! How often the tool loads the system's certificate authorities.

use std::fs;
use std::io::{Write, pipe};

use quorlock::testbed::Testbed;
use tokio::time::timeout;

use crate::support::{PATIENCE, text, with};

/// The store is a pipe on standard input, so a second load finds no authority, and no server is trusted then.
/// The command prints the store if nothing has loaded it.
#[tokio::test]
async fn the_store_is_loaded_once_and_not_beside_an_own_authority() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (certificate, key) = (path("certificate"), path("key"));
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let pem = own.cert.pem();
    fs::write(&certificate, &pem).unwrap();
    fs::write(&key, own.signing_key.serialize_pem()).unwrap();
    let builder = Testbed::builder().nodes(3).tls(&certificate, &key, &certificate);
    let testbed = builder.start().await.unwrap();
    let urls = Vec::from_iter(testbed.nodes().iter().map(|node| node.tls_url().unwrap()));

    for (options, unread) in [
        (&[][..], ""),
        (&["--wait", "forever"], ""),
        (&["--tls-server-name", "127.0.0.1"], ""),
        (&["--tls-cert", &certificate, "--tls-key", &key], ""),
        (&["--tls-ca", &certificate], &pem),
    ] {
        let (store, mut writer) = pipe().unwrap();
        writer.write_all(pem.as_bytes()).unwrap();
        drop(writer);
        let mut run = with(&urls, &[&["run"], options, &["job", "--", "cat"]].concat());
        run.env("SSL_CERT_FILE", "/dev/stdin").env_remove("SSL_CERT_DIR");
        let output = timeout(PATIENCE, run.stdin(store).output())
            .await
            .unwrap()
            .unwrap();
        assert!(output.status.success(), "{options:?}: {}", text(&output.stderr));
        assert_eq!(text(&output.stdout), unread, "{options:?}");
    }
}
