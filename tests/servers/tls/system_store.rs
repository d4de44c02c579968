//! When a client loads the system's certificate authorities.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use common::{PATIENCE, eventually, tell};
use quorlock::node::NodeState;
use quorlock::{ConnectError, NodeConfig, Redlock, TlsOptions};
use tokio::time::timeout;

use super::{Authority, Encrypted, assert_refused, works};
use crate::own_process::rerun;

const HAS_OWN_STORE: &str = "QUORLOCK_TEST_HAS_OWN_STORE";

/// Returns the path of the system's store, which does not exist yet. If this process has the real store,
/// runs the test in a new process instead, and returns `None` once the test has passed there.
fn own_store() -> Option<PathBuf> {
    if env::var_os(HAS_OWN_STORE).is_some() {
        return Some(env::var_os("SSL_CERT_FILE").unwrap().into());
    }
    let directory = tempfile::tempdir().unwrap();
    rerun(
        Command::new(env::current_exe().unwrap())
            .env(HAS_OWN_STORE, "1")
            .env("SSL_CERT_FILE", directory.path().join("store.pem"))
            .env_remove("SSL_CERT_DIR"),
    );
    None
}

fn nodes(encrypted: &Encrypted, tls: Option<&TlsOptions>) -> Vec<NodeConfig> {
    let node = |url: &String| {
        let node = NodeConfig::from_url(url).unwrap();
        match tls {
            Some(tls) => node.with_tls(tls).unwrap(),
            None => node,
        }
    };
    encrypted.urls().iter().map(node).collect()
}

/// Returns options with the files of a client certificate, which each connection reads again.
fn client_files(encrypted: &Encrypted) -> TlsOptions {
    let (certificate, key) = encrypted.authority.issue("client");
    let path = |name| encrypted.testbed.folder().join(name);
    fs::write(path("client.pem"), certificate).unwrap();
    fs::write(path("client.key"), key).unwrap();
    TlsOptions::new().client_files(path("client.pem"), path("client.key"))
}

async fn connect(nodes: &[NodeConfig]) -> Result<Redlock, ConnectError> {
    let builder = nodes
        .iter()
        .cloned()
        .fold(common::builder(), |builder, node| builder.node(node));
    timeout(PATIENCE, builder.connect()).await.unwrap()
}

#[tokio::test]
async fn each_new_client_sees_the_present_store() {
    let Some(store) = own_store() else { return };
    let encrypted = Encrypted::start(false).await;
    let (files, name) = (
        client_files(&encrypted),
        TlsOptions::new().server_name("127.0.0.1"),
    );
    for tls in [None, Some(&files), Some(&name)] {
        let nodes = nodes(&encrypted, tls);
        let error = connect(&nodes).await.unwrap_err();
        assert!(matches!(error, ConnectError::Config(_)), "{error}");
        assert!(
            error.to_string().contains("the system's certificate authorities"),
            "{error}"
        );

        fs::write(&store, encrypted.authority.pem()).unwrap();
        works(&connect(&nodes).await.unwrap()).await;

        fs::write(&store, Authority::new().pem()).unwrap();
        assert_refused(connect(&nodes).await, "unknown authority");
        fs::remove_file(&store).unwrap();
    }
}

#[tokio::test]
async fn own_authorities_replace_the_store_only_for_their_node() {
    let Some(store) = own_store() else { return };
    let encrypted = Encrypted::start(false).await;
    let own = TlsOptions::new().ca_pem(encrypted.authority.pem());
    works(&connect(&nodes(&encrypted, Some(&own))).await.unwrap()).await;

    fs::write(&store, encrypted.authority.pem()).unwrap();
    let other = TlsOptions::new().ca_pem(Authority::new().pem());
    let mut mixed = nodes(&encrypted, Some(&other));
    mixed[0] = nodes(&encrypted, None).remove(0);
    assert_refused(connect(&mixed).await, "unknown authority");
}

/// A connection that loaded the store again would find only another authority there.
#[tokio::test]
async fn new_connections_and_the_second_client_do_not_load_the_store_again() {
    let Some(store) = own_store() else { return };
    let encrypted = Encrypted::start(true).await;
    fs::write(&store, encrypted.authority.pem()).unwrap();
    let redlock = connect(&nodes(&encrypted, Some(&client_files(&encrypted))))
        .await
        .unwrap();
    fs::write(&store, Authority::new().pem()).unwrap();

    for node in encrypted.testbed.nodes() {
        tell(node, &["CLIENT", "KILL", "TYPE", "normal"]).await;
    }
    eventually("the client has reconnected", async || {
        redlock.lock(common::unique("probe")).try_acquire().await.is_ok()
    })
    .await;

    // Only the second client can renew the lease while this runtime is blocked.
    let lease = redlock.lock("job").ttl(Duration::from_secs(15)).await.unwrap();
    while lease.is_held() && lease.renewals() == 0 {
        thread::sleep(Duration::from_millis(10));
    }
    lease.check().unwrap();
}

#[tokio::test]
async fn only_a_client_that_has_connected_is_told_to_restart_for_a_new_authority() {
    const ADVICE: &str = "only a restart reads the store again";
    let Some(store) = own_store() else { return };
    let encrypted = Encrypted::start(false).await;
    fs::write(&store, encrypted.authority.pem()).unwrap();
    let of_system = nodes(&encrypted, None);
    let own = TlsOptions::new().ca_pem(encrypted.authority.pem());
    let running = [
        (connect(&of_system).await.unwrap(), true),
        (connect(&nodes(&encrypted, Some(&own))).await.unwrap(), false),
    ];

    let next = Authority::new();
    let (certificate, key) = next.issue("127.0.0.1");
    let file = encrypted.testbed.folder().join("next.pem");
    fs::write(&file, certificate + &key).unwrap();
    let file = file.to_str().unwrap();
    for node in encrypted.testbed.nodes() {
        tell(
            node,
            &["CONFIG", "SET", "tls-key-file", file, "tls-cert-file", file],
        )
        .await;
        tell(node, &["CLIENT", "KILL", "TYPE", "normal"]).await;
    }
    let error = connect(&of_system).await.unwrap_err().to_string();
    assert!(
        error.contains("unknown authority") && !error.contains(ADVICE),
        "{error}"
    );

    fs::write(&store, encrypted.authority.pem() + &next.pem()).unwrap();
    for (redlock, trusts_system) in running {
        eventually("the client names the authority", async || {
            let NodeState::Down(fault) = &redlock.nodes()[0].state else {
                return false;
            };
            let fault = fault.to_string();
            fault.contains("unknown authority") && fault.contains(ADVICE) == trusts_system
        })
        .await;
    }
    works(&connect(&of_system).await.unwrap()).await;
}
