//! Encrypted connections, with the tests' own certificates.

mod algorithms;
mod announced;
mod forwarded;
mod resumption;
mod storms;
mod system_store;

use std::fs;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use common::PATIENCE;
use quorlock::node::{Fault, NodeState};
use quorlock::testbed::{Testbed, TestbedBuilder};
use quorlock::{ConfigError, ConnectError, NodeConfig, Redlock, ReleaseOutcome, TlsError, TlsOptions};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use tokio::time::timeout;

/// The first byte of a TLS connection.
const HANDSHAKE_RECORD: u8 = 0x16;

pub(crate) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Authority {
        let mut params = named("authority", Vec::new());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    pub(crate) fn pem(&self) -> String {
        self.0.pem()
    }

    /// Returns a certificate and its key.
    fn issue(&self, name: &str) -> (String, String) {
        self.sign(&server(name))
    }

    fn sign(&self, params: &CertificateParams) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        (certificate.pem(), key.serialize_pem())
    }
}

/// A certificate with the authority's name would be taken for the authority.
fn named(who: &str, names: Vec<String>) -> CertificateParams {
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name.push(DnType::CommonName, who);
    params
}

pub(crate) fn server(name: &str) -> CertificateParams {
    named("somebody", vec![name.to_owned()])
}

pub(crate) struct Encrypted {
    pub(crate) testbed: Testbed,
    pub(crate) authority: Authority,
    /// The servers' own.
    certificate: String,
    /// Removed with the test.
    _folder: tempfile::TempDir,
}

impl Encrypted {
    async fn start(clients_need_certificates: bool) -> Encrypted {
        Encrypted::start_as(&server("127.0.0.1"), clients_need_certificates).await
    }

    /// Starts servers with this certificate.
    async fn start_as(params: &CertificateParams, clients_need_certificates: bool) -> Encrypted {
        Encrypted::start_on(Testbed::builder().nodes(3), params, clients_need_certificates).await
    }

    pub(crate) async fn start_on(
        builder: TestbedBuilder,
        params: &CertificateParams,
        clients_need_certificates: bool,
    ) -> Encrypted {
        let authority = Authority::new();
        let (certificate, key) = authority.sign(params);
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| -> PathBuf {
            let path = folder.path().join(name);
            fs::write(&path, text).unwrap();
            path
        };
        let mut builder = builder.password("s3cret").tls(
            file("certificate.pem", &certificate),
            file("key.pem", &key),
            file("ca.pem", &authority.pem()),
        );
        if clients_need_certificates {
            builder = builder.arg("tls-auth-clients", "yes");
        }
        Encrypted {
            testbed: builder.start().await.unwrap(),
            authority,
            certificate,
            _folder: folder,
        }
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        let urls = self.testbed.nodes().iter().map(|node| node.tls_url());
        urls.map(Option::unwrap).collect()
    }

    async fn connect(&self, tls: &TlsOptions) -> Result<Redlock, ConnectError> {
        connect(self.urls(), tls).await
    }
}

/// Connects with a time-out that no test waits for: a refusal must come at once.
async fn connect(urls: impl IntoIterator<Item = String>, tls: &TlsOptions) -> Result<Redlock, ConnectError> {
    let mut builder = common::builder().connect_timeout(10 * PATIENCE);
    for url in urls {
        let node = NodeConfig::from_url(&url).unwrap();
        assert!(node.uses_tls());
        builder = builder.node(node.with_tls(tls).unwrap());
    }
    let outcome = timeout(PATIENCE, builder.connect()).await;
    outcome.expect("neither connected nor refused")
}

async fn works(redlock: &Redlock) {
    let lease = redlock.lock("job").acquire().await.unwrap();
    assert!(lease.extend().await.is_ok());
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

/// Checks that connecting fails because of TLS, and says so in these words.
fn assert_refused(outcome: Result<Redlock, ConnectError>, words: &str) {
    let error = outcome.unwrap_err();
    let text = error.to_string();
    let ConnectError::NoQuorum { votes, .. } = &error else {
        panic!("{error:?}")
    };
    let refused = votes
        .iter()
        .filter(|vote| matches!(vote.answer, Some(Err(Fault::Tls { .. }))));
    assert!(2 * refused.count() > votes.iter().count(), "{error:?}");
    assert!(text.contains(words), "{text}");
    assert!(
        !text.contains("Custom {"),
        "the message shows a Rust value: {text}"
    );
    assert!(!text.contains("s3cret") && !format!("{error:?}").contains("s3cret"));
}

#[tokio::test]
async fn custom_ca_is_trusted() {
    let encrypted = Encrypted::start(false).await;
    let tls = TlsOptions::new().ca_pem(encrypted.authority.pem());
    works(&encrypted.connect(&tls).await.unwrap()).await;
    encrypted.testbed.shutdown().await;
}

#[tokio::test]
async fn other_and_system_cas_are_not_trusted() {
    let encrypted = Encrypted::start(false).await;
    let tls = TlsOptions::new().ca_pem(Authority::new().pem());
    assert_refused(encrypted.connect(&tls).await, "--tls-ca");
    assert_refused(encrypted.connect(&TlsOptions::new()).await, "--tls-ca");
    encrypted.testbed.shutdown().await;
}

/// A certificate must be for the name in the URL, not for its address.
#[tokio::test]
async fn certificate_must_match_url_host() {
    for (name, is_accepted) in [("localhost", true), ("127.0.0.1", false)] {
        let encrypted = Encrypted::start_as(&server(name), false).await;
        let tls = TlsOptions::new().ca_pem(encrypted.authority.pem());
        let urls = encrypted.urls().into_iter();
        let outcome = connect(urls.map(|url| url.replace("127.0.0.1", "localhost")), &tls).await;
        match is_accepted {
            true => works(&outcome.unwrap()).await,
            false => assert_refused(outcome, "for another name"),
        }
    }
}

#[tokio::test]
async fn expired_and_ca_certificates_are_reported() {
    let (mut expired, mut authority) = (server("127.0.0.1"), server("127.0.0.1"));
    expired.not_after = date_time_ymd(2020, 1, 1);
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    for (params, words) in [(expired, "has expired"), (authority, "CA:TRUE")] {
        let encrypted = Encrypted::start_as(&params, false).await;
        let tls = TlsOptions::new().ca_pem(encrypted.authority.pem());
        assert_refused(encrypted.connect(&tls).await, words);
        if words == "CA:TRUE" {
            let pinned = TlsOptions::new().ca_pem(&*encrypted.certificate);
            works(&encrypted.connect(&pinned).await.unwrap()).await;
        }
    }
}

#[tokio::test]
async fn certificate_without_alt_names_is_named_and_can_be_pinned() {
    let mut params = named("localhost", Vec::new());
    params.use_authority_key_identifier_extension = true;
    let servers = Encrypted::start_as(&params, false).await;
    let by_address = TlsOptions::new().ca_pem(servers.authority.pem());
    let by_name = by_address.clone().server_name("localhost");
    for tls in [by_address, by_name] {
        assert_refused(servers.connect(&tls).await, "has no subjectAltName");
    }
    let pinned = TlsOptions::new().ca_pem(&*servers.certificate);
    works(&servers.connect(&pinned).await.unwrap()).await;
}

#[test]
fn unusable_client_certificate_is_not_blamed_on_the_peer() {
    let version_1 = "-----BEGIN CERTIFICATE-----
MIG+MHICAQEwBQYDK2VwMAwxCjAIBgNVBAMMAWEwHhcNMjYxMjI1MjEzMTUzWhcN
MjcwMTI0MjEzMTUzWjAMMQowCAYDVQQDDAFhMCowBQYDK2VwAyEAcxdwUlui9qro
6+YeuEKEFErYrV0o0vXaV8sCtHAkPD0wBQYDK2VwA0EA5NpLxYZX5wUcytn8LntF
WYcW89kN3Bo1VHrk6IJa1yA5NAs9cOX4pl1lbKIxc/mjZ2Tv8XM/4su4oY1am6Rp
CA==
-----END CERTIFICATE-----";
    let malformed = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";
    let authority = Authority::new();
    let (_, key) = authority.issue("client");
    let (of_other_key, _) = authority.issue("client");
    for (certificate, words) in [
        (version_1, "the client's certificate is of X.509 version 1"),
        (malformed, "the client's certificate cannot be used"),
        (of_other_key.as_str(), "the client's key does not belong"),
    ] {
        let tls = TlsOptions::new()
            .ca_pem(authority.pem())
            .client_pem(certificate, key.as_str());
        let node = NodeConfig::from_url("rediss://127.0.0.1").unwrap();
        let error = node.with_tls(&tls).unwrap_err();
        assert!(
            matches!(&error, TlsError::Rustls(text) if text.contains(words)),
            "{error}"
        );
    }
}

#[test]
fn encrypted_key_is_named() {
    let pkcs_8 = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let traditional = "-----BEGIN EC PRIVATE KEY-----
Proc-Type: 4,ENCRYPTED
DEK-Info: AES-128-CBC,00000000000000000000000000000000

AAAA
-----END EC PRIVATE KEY-----
";
    let authority = Authority::new();
    let (certificate, key) = authority.issue("client");
    let load = |certificate: &str, key: &str| {
        let tls = TlsOptions::new()
            .ca_pem(authority.pem())
            .client_pem(certificate, key);
        NodeConfig::from_url("rediss://127.0.0.1").unwrap().with_tls(&tls)
    };
    for encrypted in [pkcs_8, traditional] {
        let error = load(&certificate, encrypted).unwrap_err();
        assert!(
            matches!(&error, TlsError::Pem { what: "client key", reason } if reason.contains("unencrypted")),
            "{error}"
        );
        let both = format!("{certificate}{encrypted}");
        let error = load(&both, &both).unwrap_err();
        assert!(error.to_string().contains("encrypted"), "{error}");
        // The decrypted key may stand before the original.
        load(&certificate, &format!("{key}{encrypted}")).unwrap();
    }
}

#[tokio::test]
async fn a_port_without_tls_is_named() {
    let testbed = Testbed::builder()
        .nodes(1)
        .password("s3cret")
        .start()
        .await
        .unwrap();
    let urls = testbed
        .urls()
        .into_iter()
        .map(|url| url.replace("redis:", "rediss:"));
    assert_refused(connect(urls, &TlsOptions::new()).await, "does not speak TLS");
}

/// The client asks such a server in plain text whether the port is for TLS.
#[tokio::test]
async fn a_slow_handshake_succeeds() {
    let encrypted = Encrypted::start(false).await;
    let nodes = || encrypted.testbed.nodes().iter();
    nodes().for_each(|node| node.stop().unwrap());
    let tls = TlsOptions::new().ca_pem(encrypted.authority.pem());
    let mut connecting = pin!(encrypted.connect(&tls));
    assert!(timeout(Duration::from_secs(1), &mut connecting).await.is_err());
    nodes().for_each(|node| node.resume().unwrap());
    works(&connecting.await.unwrap()).await;
}

/// All certificates are replaced under a lease.
#[tokio::test]
async fn certificates_in_files_are_exchanged_live() {
    let encrypted = Encrypted::start(true).await;
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name);
    let issue = |authority: &Authority| {
        let (certificate, key) = authority.issue("client");
        fs::write(file("ca"), authority.pem()).unwrap();
        fs::write(file("certificate"), certificate).unwrap();
        fs::write(file("key"), key).unwrap();
    };
    issue(&encrypted.authority);
    let tls = TlsOptions::new()
        .ca_file(file("ca"))
        .client_files(file("certificate"), file("key"));
    let redlock = encrypted.connect(&tls).await.unwrap();
    let lease = redlock
        .lock("job")
        .ttl(Duration::from_secs(6))
        .node_budget(Duration::from_secs(3))
        .acquire()
        .await
        .unwrap();

    let next = Authority::new();
    let (certificate, key) = next.issue("127.0.0.1");
    fs::write(file("server"), certificate).unwrap();
    fs::write(file("server key"), key).unwrap();
    issue(&next);
    for node in encrypted.testbed.nodes() {
        let path = |name: &str| file(name).to_str().unwrap().to_owned();
        let (ca, certificate, key) = (path("ca"), path("server"), path("server key"));
        let settings = [
            ["tls-ca-cert-file", &ca],
            ["tls-key-file", &key],
            ["tls-cert-file", &certificate],
        ];
        // The server refuses a key without its certificate.
        let command: Vec<&str> = ["CONFIG", "SET"]
            .into_iter()
            .chain(settings.iter().flatten().copied())
            .collect();
        node.command(&command).await.unwrap();
        node.command(&["CLIENT", "KILL", "TYPE", "normal"]).await.unwrap();
    }
    let deadline = lease.deadline();
    common::eventually("the lease is renewed", async || lease.deadline() > deadline).await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert_refused(
        encrypted
            .connect(&TlsOptions::new().ca_pem(encrypted.authority.pem()))
            .await,
        "unknown authority",
    );
}

#[tokio::test]
async fn a_lease_outlasts_files_that_are_half_renewed_or_removed() {
    let encrypted = Encrypted::start(true).await;
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    let (certificate, key) = encrypted.authority.issue("client");
    fs::write(file("ca"), encrypted.authority.pem()).unwrap();
    fs::write(file("certificate"), certificate).unwrap();
    fs::write(file("key"), key).unwrap();
    let tls = TlsOptions::new().ca_file(file("ca"));
    let tls = tls.client_files(file("certificate"), file("key"));
    let redlock = encrypted.connect(&tls).await.unwrap();
    let request = redlock.lock("job").ttl(Duration::from_secs(6));
    let lease = request
        .node_budget(Duration::from_secs(3))
        .acquire()
        .await
        .unwrap();
    let survives_reconnect = async || {
        for node in encrypted.testbed.nodes() {
            node.command(&["CLIENT", "KILL", "TYPE", "normal"]).await.unwrap();
        }
        let deadline = lease.deadline();
        common::eventually("the lease is renewed", async || lease.deadline() > deadline).await;
    };
    fs::write(file("key"), encrypted.authority.issue("client").1).unwrap();
    survives_reconnect().await;
    fs::remove_dir_all(&directory).unwrap();
    survives_reconnect().await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

#[tokio::test]
async fn a_certificate_that_is_not_valid_yet_ends_no_wait() {
    let mut early = server("127.0.0.1");
    early.not_before = date_time_ymd(4000, 1, 1);
    for (of_server, of_client, words) in [
        (&early, &server("client"), "not valid yet"),
        (&server("127.0.0.1"), &early, "must be valid now"),
    ] {
        let servers = Encrypted::start_on(Testbed::builder().nodes(1), of_server, true).await;
        let (certificate, key) = servers.authority.sign(of_client);
        let tls = TlsOptions::new().ca_pem(servers.authority.pem());
        let node = NodeConfig::from_url(&servers.urls()[0]).unwrap();
        let node = node.with_tls(&tls.client_pem(certificate, key)).unwrap();
        let redlock = common::builder().node(node).connect_lazy().unwrap();
        common::eventually("the node is down as in an outage", async || {
            matches!(&redlock.nodes()[0].state, NodeState::Down(Fault::Disconnected { reason }) if reason.contains(words))
        })
        .await;
    }
}

#[tokio::test]
async fn a_plain_url_beside_tls_gets_the_password_only_after_an_answer() {
    use tokio::io::AsyncReadExt;

    let servers = Encrypted::start(false).await;
    let tls = TlsOptions::new().ca_pem(servers.authority.pem());
    let encrypted = NodeConfig::from_url(&servers.urls()[0])
        .unwrap()
        .with_tls(&tls)
        .unwrap();
    let plain = format!("redis://:s3cret@{}", servers.testbed.nodes()[1].addr());
    for is_through_fred in [false, true] {
        // Like a port for TLS, this one closes a connection in plain text.
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mistyped = format!("redis://:s3cret@{}", listener.local_addr().unwrap());
        let builder = || {
            let builder = common::builder().node(encrypted.clone());
            builder.urls([&plain, &mistyped]).through_fred(is_through_fred)
        };
        let mut connections = 0;
        let listen = async {
            loop {
                let (mut stream, mut first) = (listener.accept().await.unwrap().0, Vec::new());
                stream.read_buf(&mut first).await.unwrap();
                assert!(first.is_empty() || first == b"*1\r\n$4\r\nPING\r\n", "{first:?}");
                connections += 1;
            }
        };
        // A waiter subscribes on all nodes, and the check-up has connections of its own.
        let use_nodes = async {
            let (holder, waiter) = (builder().connect(), builder().connect());
            let (holder, waiter) = (holder.await.unwrap(), waiter.await.unwrap());
            let lease = holder.lock("held").within(PATIENCE).await.unwrap();
            let waiting = waiter.lock("held").within(Duration::from_secs(2));
            waiting.await.unwrap_err();
            quorlock::cli::check_up(builder()).await.unwrap();
            assert_eq!(lease.release().await, quorlock::ReleaseOutcome::Released);
            tokio::join!(
                holder.shutdown_within(Duration::MAX),
                waiter.shutdown_within(Duration::MAX)
            );
        };
        tokio::select! {
            () = listen => {}
            () = use_nodes => {}
        }
        assert!(connections >= 3, "{connections}");
    }
}

#[tokio::test]
async fn client_certificate_is_sent_when_required() {
    let encrypted = Encrypted::start(true).await;
    let tls = TlsOptions::new().ca_pem(encrypted.authority.pem());
    let (certificate, key) = encrypted.authority.issue("client");
    works(
        &encrypted
            .connect(&tls.clone().client_pem(certificate, key.clone()))
            .await
            .unwrap(),
    )
    .await;

    assert_refused(encrypted.connect(&tls).await, "--tls-cert");

    let (stranger, strangers_key) = Authority::new().issue("client");
    let strange = tls.clone().client_pem(stranger.clone(), strangers_key);
    assert_refused(
        encrypted.connect(&strange).await,
        "the server refuses the client's certificate",
    );
    encrypted.testbed.shutdown().await;

    // A key of another certificate, and texts that are no certificates.
    let node = || NodeConfig::from_url("rediss://127.0.0.1").unwrap();
    let mixed = tls.clone().client_pem(stranger, key.clone());
    let error = node().with_tls(&mixed).unwrap_err().to_string();
    assert!(!error.contains(key.lines().nth(1).unwrap()), "{error}");
    for broken in [
        TlsOptions::new().ca_pem("no certificate"),
        tls.client_pem("no certificate", "no key"),
    ] {
        assert!(node().with_tls(&broken).is_err());
    }
}

#[tokio::test]
async fn a_plain_connection_to_a_tls_port_fails_in_time() {
    let encrypted = Encrypted::start(false).await;
    let urls = encrypted
        .urls()
        .into_iter()
        .map(|url| url.replace("rediss", "redis"));
    let builder = common::builder().urls(urls);
    let error = builder
        .connect_timeout(Duration::from_secs(5))
        .connect()
        .await
        .unwrap_err();
    assert!(matches!(error, ConnectError::NoQuorum { .. }), "{error:?}");
    let text = error.to_string();
    assert!(
        text.contains("write rediss://") && !text.contains("s3cret"),
        "{text}"
    );
}

#[test]
fn same_address_with_and_without_tls_is_duplicate() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let connecting = Redlock::connect(["redis://127.0.0.1:1", "rediss://127.0.0.1:1"]);
    let error = runtime.block_on(connecting).unwrap_err();
    assert!(
        matches!(error, ConnectError::Config(ConfigError::DuplicateNode { .. })),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_client_follows_a_change_with_its_certificates() {
    let servers = Encrypted::start(false).await;
    let tls = TlsOptions::new().ca_pem(servers.authority.pem());
    let node = |number: usize| {
        NodeConfig::from_url(&servers.urls()[number])
            .unwrap()
            .with_tls(&tls)
            .unwrap()
    };
    let builder = || common::builder().node(node(0)).follow_changes(true);
    let mut proposer = builder().guard_window(Duration::from_secs(1)).proposer().unwrap();
    let plan = proposer.plan([node(1).name().clone()]).await.unwrap();
    proposer.carry_out(&plan).await.unwrap();
    let redlock = builder().connect().await.unwrap();
    servers.testbed.nodes()[0].kill().await.unwrap();
    works(&redlock).await;
}

#[tokio::test]
async fn name_override_or_pin_accepts_certificate() {
    let servers = Encrypted::start_as(&server("internal"), false).await;
    let by_authority = || TlsOptions::new().ca_pem(servers.authority.pem());
    works(
        &servers
            .connect(&by_authority().server_name("internal"))
            .await
            .unwrap(),
    )
    .await;
    assert_refused(
        servers.connect(&by_authority().server_name("other")).await,
        "name",
    );
    works(
        &servers
            .connect(&TlsOptions::new().ca_pem(&*servers.certificate))
            .await
            .unwrap(),
    )
    .await;
    // A sibling of the same issuer and name is no pin.
    let (sibling, _) = servers.authority.issue("internal");
    assert_refused(
        servers.connect(&TlsOptions::new().ca_pem(sibling)).await,
        "certificate",
    );
    let node = NodeConfig::from_url(&servers.urls()[0]).unwrap();
    let refused = node.with_tls(&by_authority().server_name("internal:6380"));
    assert!(matches!(refused, Err(TlsError::ServerName)));
}

#[tokio::test]
async fn a_pinned_certificate_expires() {
    let mut expired = server("internal");
    expired.not_after = date_time_ymd(2001, 1, 1);
    let servers = Encrypted::start_as(&expired, false).await;
    assert_refused(
        servers
            .connect(&TlsOptions::new().ca_pem(&*servers.certificate))
            .await,
        "expired",
    );
}

#[tokio::test]
async fn a_group_is_reached_over_tls() {
    let group = Testbed::builder().nodes(2).sentinels(3);
    let servers = Encrypted::start_on(group, &server("internal"), false).await;
    let tls = TlsOptions::new().ca_pem(servers.authority.pem());
    assert_refused(connect(servers.testbed.urls(), &tls).await, "name");
    works(
        &connect(servers.testbed.urls(), &tls.server_name("internal"))
            .await
            .unwrap(),
    )
    .await;
}

#[tokio::test]
#[allow(deprecated, reason = "the feature `tls` promises ring")]
async fn provider_that_the_application_has_installed_is_used() {
    use rustls::crypto::{CryptoProvider, GetRandomFailed, SecureRandom, ring};
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    #[derive(Debug)]
    struct Watched(AtomicBool);
    impl SecureRandom for Watched {
        fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
            self.0.store(true, SeqCst);
            ring::default_provider().secure_random.fill(bytes)
        }
    }
    static RANDOM: Watched = Watched(AtomicBool::new(false));
    if crate::own_process::has_passed_alone() {
        return;
    }
    let provider = CryptoProvider {
        secure_random: &RANDOM,
        ..ring::default_provider()
    };
    provider.install_default().unwrap();
    let servers = Encrypted::start(false).await;
    works(
        &servers
            .connect(&TlsOptions::new().ca_pem(servers.authority.pem()))
            .await
            .unwrap(),
    )
    .await;
    assert!(RANDOM.0.load(SeqCst));
}

#[tokio::test]
async fn a_server_may_offer_only_tls_1_2() {
    let builder = Testbed::builder().nodes(1).arg("tls-protocols", "TLSv1.2");
    let servers = Encrypted::start_on(builder, &server("127.0.0.1"), false).await;
    let tls = TlsOptions::new().ca_pem(servers.authority.pem());
    works(&servers.connect(&tls).await.unwrap()).await;
}
