//! A name whose addresses lead to different servers (R7). `tests/simulated/cold/names.rs` has the cases that
//! depend on time.

use std::net::SocketAddr;

use quorlock::cli;
use quorlock::errors::InitError;
use quorlock::node::{Fault, NodeState, Unfit};
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{Redlock, RedlockBuilder};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpSocket, TcpStream};

use crate::addresses::network::{lead, one_port, open};
use crate::addresses::with_own_hosts;
use common::{PATIENCE, eventually, master_with_replica, tell};

with_own_hosts![
    two_masters_are_refused_and_named,
    the_master_is_found_beside_a_replica,
    doctor_and_init_accept_a_name_that_lists_a_master_and_its_replica,
    doctor_and_init_refuse_a_master_and_its_replica_beside_a_doubtful_address,
    the_master_is_found_beside_a_server_that_rejects_the_login,
    the_master_is_found_beside_a_closed_port,
];

const NAME: &str = "masters.test";

/// Gives the name an address for each server, in this order.
async fn lead_to(first: &TestNode, second: &TestNode) -> [SocketAddr; 2] {
    let [near, far] = one_port(["127.0.0.2", "127.0.9.1"]).await;
    let addresses = [open(near, first), open(far, second)];
    lead(NAME, &addresses);
    addresses
}

/// Returns the settings for quorlock's own connection, and those for fred.
fn builders(login: &str, port: u16) -> [RedlockBuilder; 2] {
    [false, true].map(|through_fred| {
        let builder = Redlock::builder().url(format!("redis://{login}{NAME}:{port}"));
        builder.connect_timeout(PATIENCE).through_fred(through_fred)
    })
}

async fn assert_locks_on(master: &TestNode, login: &str, port: u16) {
    for builder in builders(login, port) {
        builder.connect().await.unwrap();
    }
    // The new server would grant no lock during its restart guard.
    for builder in builders(login, port) {
        let redlock = builder.restart_guard(false).connect().await.unwrap();
        let lease = redlock.lock("job").within(PATIENCE).await.unwrap();
        assert_eq!(tell(master, &["EXISTS", "quorlock:job"]).await.as_int(), Some(1));
        let _ = lease.release().await;
    }
}

async fn two_masters_are_refused_and_named() {
    let testbed = Testbed::start(2).await.unwrap();
    let [first, second] = lead_to(&testbed.nodes()[0], &testbed.nodes()[1]).await;
    let named = format!("different masters ({first}, {second})");
    for builder in builders("", first.port()) {
        let redlock = builder.connect_lazy().unwrap();
        eventually("the name is refused", async || {
            matches!(
                &redlock.nodes()[0].state,
                NodeState::Down(Fault::Unfit(unfit @ Unfit::SeveralMasters { .. })) if unfit.to_string().contains(&named)
            )
        })
        .await;
    }
    let [builder, _] = builders("", first.port());
    let findings = cli::check_up(builder).await.unwrap().findings;
    let several = findings.iter().find(|finding| finding.code == "several_servers");
    assert!(several.is_some(), "{findings:?}");
}

async fn the_master_is_found_beside_a_replica() {
    let testbed = master_with_replica(Testbed::builder()).await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let [first, _] = lead_to(replica, master).await;
    assert_locks_on(master, "", first.port()).await;
}

/// Returns the codes of the doctor's findings, and the outcome of `init`.
async fn doctor_and_init(port: u16) -> (Vec<&'static str>, Result<(), InitError>) {
    let builder = || {
        Redlock::builder()
            .url(format!("redis://{NAME}:{port}"))
            .connect_timeout(PATIENCE)
    };
    let findings = cli::check_up(builder()).await.unwrap().findings;
    let redlock = builder().connect_within(PATIENCE).connect().await.unwrap();
    let codes = findings.iter().map(|finding| finding.code).collect();
    (codes, redlock.declare_new().await)
}

/// A headless Service of Kubernetes lists all its pods.
async fn doctor_and_init_accept_a_name_that_lists_a_master_and_its_replica() {
    let testbed = master_with_replica(Testbed::builder().arg("appendonly", "no")).await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let [first, _] = lead_to(replica, master).await;
    let (codes, declared) = doctor_and_init(first.port()).await;
    assert!(
        codes.contains(&"replicas_connected") && !codes.contains(&"several_servers"),
        "{codes:?}"
    );
    declared.unwrap();
}

async fn doctor_and_init_refuse_a_master_and_its_replica_beside_a_doubtful_address() {
    let testbed = master_with_replica(Testbed::builder().arg("appendonly", "no")).await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    for is_balancer in [true, false] {
        let [first, second, doubtful] = one_port(["127.0.0.2", "127.0.9.1", "127.0.9.2"]).await;
        let addresses = [
            open(first, master),
            open(second, replica),
            doubtful.local_addr().unwrap(),
        ];
        lead(NAME, &addresses);
        // A socket that does not listen refuses connections, and its server might be a master.
        if is_balancer {
            balance(doubtful, [master.addr(), replica.addr()]);
        }
        let (codes, declared) = doctor_and_init(addresses[0].port()).await;
        assert!(codes.contains(&"several_servers"), "{codes:?}");
        assert!(matches!(declared, Err(InitError::Unfit { .. })), "{declared:?}");
    }
}

/// Gives each connection to the next of the `servers`, in turn.
fn balance(socket: TcpSocket, servers: [SocketAddr; 2]) {
    let listener = socket.listen(64).unwrap();
    tokio::spawn(async move {
        for server in servers.into_iter().cycle() {
            let (mut client, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                copy_bidirectional(&mut client, &mut TcpStream::connect(server).await?).await
            });
        }
    });
}

/// Another Compose project on the network has a service of the same name.
async fn the_master_is_found_beside_a_server_that_rejects_the_login() {
    let testbed = Testbed::start(2).await.unwrap();
    let [own, stranger] = testbed.nodes() else {
        unreachable!()
    };
    tell(
        own,
        &["ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all"],
    )
    .await;
    let [first, _] = lead_to(stranger, own).await;
    let [builder, _] = builders("app:secret@", first.port());
    let findings = cli::check_up(builder).await.unwrap().findings;
    assert!(
        findings.iter().all(|finding| finding.code != "auth"),
        "{findings:?}"
    );
    assert_locks_on(own, "app:secret@", first.port()).await;
}

async fn the_master_is_found_beside_a_closed_port() {
    let testbed = Testbed::start(1).await.unwrap();
    let [closed, far] = one_port(["127.0.0.2", "127.0.9.1"]).await;
    let served = open(far, &testbed.nodes()[0]);
    lead(NAME, &[closed.local_addr().unwrap(), served]);
    assert_locks_on(&testbed.nodes()[0], "", served.port()).await;
}
