//! One address that spreads its connections over several servers, as a Kubernetes Service does.

use std::net::SocketAddr;

use common::master_with_replica;
use quorlock::testbed::{TestNode, Testbed};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use super::examine;
use crate::support::{ends, outcome};

/// Gives each connection to the next of `servers`, in turn. Returns the URL.
async fn balancer(servers: &[&TestNode]) -> [String; 1] {
    let servers: Vec<SocketAddr> = servers.iter().map(|server| server.addr()).collect();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        for server in servers.into_iter().cycle() {
            let (mut client, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let mut server = TcpStream::connect(server).await?;
                copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    [url]
}

async fn doctor_and_init_refuse(urls: &[String], servers: &str) {
    let (code, found, told) = examine(urls, &[]).await;
    assert!(code == Some(1) && found.contains("0 several_servers"), "{told:#}");
    assert!(told["findings"].to_string().contains(servers), "{told:#}");
    assert!(told["deployment"].is_null(), "{told:#}");
    let (code, said) = outcome(urls, &["init", "--yes"]).await;
    assert!(code == 78 && said.contains(servers), "{said}");
}

#[tokio::test]
async fn two_masters_behind_one_address_are_named() {
    // Nodes that are ready leave `init` nothing to do.
    for testbed in [Testbed::builder(), Testbed::builder().arg("appendonly", "no")] {
        let testbed = testbed.nodes(2).start().await.unwrap();
        let [first, second] = testbed.nodes() else {
            unreachable!()
        };
        doctor_and_init_refuse(&balancer(&[first, first, first, second]).await, "2 masters").await;
    }
}

#[tokio::test]
async fn master_and_replica_behind_one_address_are_named() {
    let testbed = master_with_replica(Testbed::builder()).await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    for servers in [[master, replica], [replica, master]] {
        doctor_and_init_refuse(&balancer(&servers).await, "1 master and 1 replica").await;
    }
    let said = ends(&balancer(&[replica, master]).await, "run -n job -- true", 78).await;
    assert!(said.contains("1 master and 1 replica"), "{said}");
    // A job that may wait tries again, and a replica never votes.
    ends(
        &balancer(&[replica, master]).await,
        "run --no-restart-guard job -- true",
        0,
    )
    .await;
}

#[tokio::test]
async fn one_master_behind_a_balancer_is_accepted() {
    let testbed = Testbed::builder()
        .nodes(1)
        .arg("appendonly", "no")
        .start()
        .await
        .unwrap();
    let urls = balancer(&[&testbed.nodes()[0]]).await;
    let (code, _, told) = examine(&urls, &[]).await;
    assert_eq!(code, Some(0), "{told:#}");
    assert_eq!(outcome(&urls, &["init", "--yes"]).await.0, 0);
}

#[tokio::test]
async fn init_waits_for_slow_credentials() {
    let testbed = Testbed::builder().nodes(1).password("pw").start().await.unwrap();
    let urls = [format!("redis://{}", testbed.nodes()[0].addr())];
    let slow = [
        "init",
        "--yes",
        "--credentials-command",
        "sleep 2; echo pw",
        "--connect-timeout=30s",
    ];
    let (code, said) = outcome(&urls, &slow).await;
    assert_eq!(code, 0, "{said}");
}

#[tokio::test]
async fn comparison_leaves_connections_for_clients() {
    let testbed = Testbed::builder()
        .nodes(1)
        .arg("maxclients", "12")
        .start()
        .await
        .unwrap();
    let node = &testbed.nodes()[0];
    examine(&testbed.urls(), &[]).await;
    assert_eq!(common::info(node, "rejected_connections").await, "0");
}
