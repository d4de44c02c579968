//! Builds the path from the caller to each server: the proxy, the distance, the end of TLS, and a forwarder that reads the requests.

use std::mem::take;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use common::forwarder::{Chunk, Filter, Forwarder, listen_apart, unchanged};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

use super::proxy::Proxy;
use super::servers::Servers;
use super::situation::{Distance, Loss, Outage, Transport};
use super::switch::{State, Switch};
use super::{requests, tls};

const ONE_WAY: Duration = Duration::from_millis(75);

/// The settings that lead a caller through the proxies.
#[derive(Clone, Default)]
pub(super) struct Access {
    pub(super) urls: Vec<String>,
    pub(super) address_map: Option<String>,
    pub(super) certificate: Option<PathBuf>,
}

#[derive(Default)]
pub(super) struct Network {
    pub(super) access: Access,
    acceptor: Option<TlsAcceptor>,
    forwarders: Vec<Forwarder>,
    tasks: JoinSet<()>,
}

impl Network {
    pub(super) async fn start(servers: &Servers, switch: &Arc<Switch>) -> Network {
        let mut network = Network::default();
        let mut urls = servers.testbed.urls();
        if switch.situation.transport == Transport::Tls {
            let certificate = servers.testbed.folder().join("certificate.pem");
            network.acceptor = Some(tls::acceptor(&certificate));
            network.access.certificate = Some(certificate);
            replace(&mut urls, "redis", "rediss");
        }
        let mut entries = Vec::new();
        for (number, server) in servers.all().enumerate() {
            let proxy = network
                .add_proxy(server.addr(), servers.replica_of(number), switch)
                .await;
            replace(&mut urls, &server.addr().to_string(), &proxy.to_string());
            entries.push(format!("{}={proxy}", server.addr()));
        }
        network.access.urls = urls;
        network.access.address_map = (!switch.situation.is_standalone()).then(|| entries.join(","));
        network
    }

    async fn add_proxy(
        &mut self,
        server: SocketAddr,
        replica: Option<SocketAddr>,
        switch: &Arc<Switch>,
    ) -> SocketAddr {
        let mut proxy = Proxy {
            switch: switch.clone(),
            server: self.add_path(server, switch.clone()).await,
            replica: None,
        };
        if let Some(replica) = replica {
            proxy.replica = Some(self.add_path(replica, switch.clone()).await);
        }
        let listener = listen_apart().await;
        let address = listener.local_addr().unwrap();
        self.tasks.spawn(proxy.run(listener));
        address
    }

    /// Builds what lies behind a proxy, from the server backwards. Returns the address of the first hop.
    async fn add_path(&mut self, server: SocketAddr, switch: Arc<Switch>) -> SocketAddr {
        let distance = switch.situation.distance;
        let reader = Forwarder::start(server, move || (report_phases(switch.clone()), unchanged)).await;
        let mut first_hop = reader.addr();
        self.forwarders.push(reader);
        if let Some(acceptor) = self.acceptor.clone() {
            let listener = listen_apart().await;
            let address = listener.local_addr().unwrap();
            self.tasks.spawn(tls::terminate(acceptor, listener, first_hop));
            first_hop = address;
        }
        if distance == Distance::Far {
            let delay = Forwarder::start(first_hop, || (delayed, delayed)).await;
            first_hop = delay.addr();
            self.forwarders.push(delay);
        }
        first_hop
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.forwarders.iter().for_each(Forwarder::stop);
    }
}

fn replace(urls: &mut [String], old: &str, new: &str) {
    for url in urls {
        *url = url.replacen(old, new, 1);
    }
}

fn delayed(arrived: &mut Vec<u8>) -> Option<Chunk> {
    Some(Chunk::new(take(arrived)).after(sleep(ONE_WAY)))
}

/// Tells the switch of each request before the server gets it, so the caller has no reply when the outage begins.
fn report_phases(switch: Arc<Switch>) -> impl Filter {
    let situation = switch.situation;
    let loses_requests = situation.loss == Loss::Request
        && situation.outage != Outage::Frozen
        && switch.state() == State::Before;
    move |arrived: &mut Vec<u8>| {
        let bytes = take(arrived);
        for phase in requests::phases(&bytes) {
            switch.job_is(phase);
        }
        let is_lost = loses_requests && switch.state() != State::Before;
        (!is_lost).then(|| Chunk::new(bytes))
    }
}
