//! Which certificates are accepted: the names of announced servers, and pins beside an expired issuer.

use quorlock::testbed::Testbed;
use quorlock::{NodeConfig, TlsOptions};
use rcgen::{BasicConstraints, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};

use super::forwarded::tls_port;
use super::{Authority, Encrypted, assert_refused, connect, named, server, works};

#[tokio::test]
async fn announced_server_may_show_name_in_url() {
    let group = Testbed::builder().nodes(1).sentinels(3);
    let servers = Encrypted::start_on(group, &server("localhost"), false).await;
    let tls = || TlsOptions::new().ca_pem(servers.authority.pem());
    // The sentinels announce 127.0.0.1.
    let by_name = || [servers.testbed.urls()[0].replace("127.0.0.1", "localhost")];
    works(&connect(by_name(), &tls()).await.unwrap()).await;

    assert_refused(connect(servers.testbed.urls(), &tls()).await, "--tls-server-name");
    assert_refused(
        connect(by_name(), &tls().server_name("other")).await,
        "another name",
    );
    let stranger = TlsOptions::new().ca_pem(Authority::new().pem());
    assert_refused(connect(by_name(), &stranger).await, "--tls-ca");

    // The host in the address map is accepted, too.
    let all = servers.testbed.nodes().iter().chain(servers.testbed.sentinels());
    let ports = all.map(tls_port);
    let map: String = ports
        .map(|port| format!("127.0.0.1:{port}=localhost:{port} "))
        .collect();
    let node = NodeConfig::from_url(&servers.testbed.urls()[0]).unwrap();
    let node = node
        .with_tls(&tls())
        .unwrap()
        .with_address_map(map.parse().unwrap());
    let builder = common::builder().node(node).connect_timeout(common::PATIENCE);
    works(&builder.connect().await.unwrap()).await;
}

#[tokio::test]
async fn pin_is_accepted_beside_expired_issuer() {
    let mut params = named("authority", Vec::new());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(2001, 1, 1);
    let issuer = Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap());
    let (certificate, key) = issuer.issue("internal");
    let folder = tempfile::tempdir().unwrap();
    let [chain_file, key_file] = ["chain.pem", "key.pem"].map(|name| folder.path().join(name));
    std::fs::write(&chain_file, certificate.clone() + &issuer.pem()).unwrap();
    std::fs::write(&key_file, key).unwrap();
    let builder = Testbed::builder()
        .nodes(1)
        .tls(&chain_file, &key_file, &chain_file);
    let testbed = builder.start().await.unwrap();
    let url = || testbed.nodes()[0].tls_url();

    works(
        &connect(url(), &TlsOptions::new().ca_pem(certificate))
            .await
            .unwrap(),
    )
    .await;
    let (sibling, _) = issuer.issue("internal");
    assert_refused(
        connect(url(), &TlsOptions::new().ca_pem(sibling)).await,
        "certificate",
    );
}
