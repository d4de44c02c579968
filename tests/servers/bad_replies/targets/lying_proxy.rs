//! A proxy that lies: it passes requests on to a real server, and replaces some of the answers.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use common::forwarder::{Chunk, Forwarder, listen_apart, unchanged};

use super::forgery::{Afterwards, ForgedReply};
use super::resp::Value;

/// Returns what to send instead of a server's reply. Called for each reply on any connection, in order.
pub(crate) type Forge = Box<dyn FnMut(&Value) -> ForgedReply + Send>;

/// Dropping it closes all connections.
pub(crate) struct LyingProxy(Forwarder);

impl LyingProxy {
    pub(crate) async fn start(server: SocketAddr, forge_reply: Forge) -> LyingProxy {
        let (forge_reply, mut is_silent) = (Arc::new(Mutex::new(forge_reply)), false);
        let replies = move |arrived: &mut Vec<u8>| {
            if is_silent {
                arrived.clear();
            }
            let (truth, length) = Value::read(arrived)?;
            arrived.drain(..length);
            let forged = (forge_reply.lock().unwrap())(&truth);
            is_silent = forged.then == Afterwards::Silence;
            Some(Chunk::new(forged.bytes).last(forged.then == Afterwards::Close))
        };
        let listener = listen_apart().await;
        LyingProxy(Forwarder::on(listener, server, move || {
            (unchanged, replies.clone())
        }))
    }

    pub(crate) fn url(&self) -> String {
        self.0.url()
    }
}

impl Drop for LyingProxy {
    fn drop(&mut self) {
        self.0.stop();
    }
}
