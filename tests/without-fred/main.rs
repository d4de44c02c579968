//! Takes locks on each kind of deployment. `make without-fred` runs these tests in builds that have no fred.

use std::time::Duration;

use quorlock::testbed::Testbed;
use quorlock::{NodeConfig, Redlock, ReleaseOutcome};

const PATIENCE: Duration = Duration::from_secs(60);

/// Checks that one client keeps another out of a lock, and then hands the lock over with a larger token.
async fn assert_handover(nodes: Vec<NodeConfig>) {
    let connect = async || {
        let builder = nodes
            .iter()
            .cloned()
            .fold(Redlock::builder(), |builder, node| builder.node(node));
        builder.connect_timeout(PATIENCE).connect().await.unwrap()
    };
    let (holder, rival) = (connect().await, connect().await);
    let first = holder.lock("job").within(PATIENCE).await.unwrap();
    let first_token = first.fencing_token().unwrap();
    assert!(rival.lock("job").try_acquire().await.unwrap_err().is_held());

    let (second, released) = tokio::join!(rival.lock("job").within(PATIENCE).acquire(), first.release());
    assert_eq!(released, ReleaseOutcome::Released);
    assert!(second.unwrap().fencing_token().unwrap() > first_token);
}

fn nodes_at(urls: &[String]) -> Vec<NodeConfig> {
    Vec::from_iter(urls.iter().map(|url| NodeConfig::from_url(url).unwrap()))
}

#[tokio::test]
async fn a_lock_is_handed_over_on_masters() {
    let testbed = Testbed::builder()
        .nodes(3)
        .password("s3cret")
        .start()
        .await
        .unwrap();
    assert_handover(nodes_at(&testbed.urls())).await;
}

#[tokio::test]
async fn a_lock_is_handed_over_on_a_sentinel_group() {
    let testbed = Testbed::builder().nodes(2).sentinels(3).start().await.unwrap();
    assert_handover(nodes_at(&testbed.urls())).await;
}

#[tokio::test]
async fn a_lock_is_handed_over_on_a_cluster() {
    let testbed = Testbed::builder().nodes(3).cluster(3).start().await.unwrap();
    assert_handover(nodes_at(&testbed.urls())).await;
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn a_lock_is_handed_over_through_tls() {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let [certificate, key] = ["certificate.pem", "key.pem"].map(|name| directory.path().join(name));
    std::fs::write(&certificate, issued.cert.pem()).unwrap();
    std::fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
    let servers = Testbed::builder().nodes(3).tls(&certificate, &key, &certificate);
    let testbed = servers.password("s3cret").start().await.unwrap();

    let urls = Vec::from_iter(testbed.nodes().iter().map(|node| node.tls_url().unwrap()));
    let options = quorlock::TlsOptions::new().ca_file(&certificate);
    let encrypted = nodes_at(&urls)
        .into_iter()
        .map(|node| node.with_tls(&options).unwrap());
    assert_handover(encrypted.collect()).await;
}
