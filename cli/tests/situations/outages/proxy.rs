//! The proxy next to the caller, which applies the outage to one server's connections.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{copy, copy_bidirectional, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::situation::{Outage, Phase};
use super::switch::{State, Switch};

#[derive(Clone)]
pub(super) struct Proxy {
    pub(super) switch: Arc<Switch>,
    pub(super) server: SocketAddr,
    pub(super) replica: Option<SocketAddr>,
}

impl Proxy {
    pub(super) async fn run(self, mut listener: TcpListener) {
        if self.switch.situation.outage == Outage::Refused {
            let address = listener.local_addr().unwrap();
            tokio::select! {
                () = self.switch.reached(State::During) => {}
                () = self.accept(listener) => {}
            }
            self.switch.reached(State::After).await;
            listener = TcpListener::bind(address).await.unwrap();
        }
        self.accept(listener).await;
    }

    /// Dropping the future closes the port and all connections.
    async fn accept(&self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            let (client, _) = listener.accept().await.unwrap();
            self.switch.job_is(Phase::Connecting);
            connections.spawn(self.clone().serve(client));
        }
    }

    async fn serve(self, mut client: TcpStream) -> io::Result<()> {
        let outage = self.switch.situation.outage;
        let opened = self.switch.state();
        if opened == State::After {
            return forward(&mut client, self.server).await;
        }
        {
            let mut forwarding = pin!(forward(&mut client, self.server));
            tokio::select! {
                biased;
                () = self.switch.reached(State::During) => {}
                ended = &mut forwarding => return ended,
            }
            if outage == Outage::Frozen {
                // TLS ends in front of the server, so stopping the server alone would let handshakes succeed.
                self.switch.reached(State::After).await;
                return forwarding.await;
            }
        }
        match (outage, opened) {
            (Outage::Reset, _) => SockRef::from(&client).set_linger(Some(Duration::ZERO)),
            (Outage::Swallowed, _) | (Outage::SwallowedHandshake, State::During) => {
                copy(&mut client, &mut sink()).await.map(drop)
            }
            (Outage::Replica, State::During) => forward(&mut client, self.replica.unwrap()).await,
            _ => Ok(()),
        }
    }
}

async fn forward(client: &mut TcpStream, server: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional(client, &mut server).await.map(drop)
}
