//! The raw floor: five blocking sockets, without runtime, timers or real error handling.
//!
//! Each request goes to all five nodes, and three answers are waited for. The other two are read before the
//! next operation, outside of the timed part.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use crate::common::sockets::Connections;
use crate::common::wire;
use crate::contender::{Contender, Failure, TTL};

#[derive(Clone)]
pub(crate) struct Floor(Arc<Mutex<Connections>>);

impl Floor {
    pub(crate) fn connect(addresses: &[SocketAddr]) -> std::io::Result<Floor> {
        Ok(Floor(Arc::new(Mutex::new(Connections::connect(addresses)?))))
    }

    pub(crate) fn set_awake(&self, node: usize, awake: bool) {
        self.connections().set_awake(node, awake);
    }

    fn connections(&self) -> std::sync::MutexGuard<'_, Connections> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Contender for Floor {
    type Held = (String, String);

    async fn acquire(&self, name: String) -> Result<Self::Held, Failure> {
        let (key, token) = (wire::PREFIX.to_owned() + &name, uuid());
        self.connections().ask(&[wire::acquire(&key, &token, TTL)])?;
        Ok((key, token))
    }

    async fn release(&self, (key, token): Self::Held) -> Result<(), Failure> {
        let mut connections = self.connections();
        let bytes = wire::release(&connections.digest, &key, &token);
        connections.ask(&[bytes])
    }

    async fn settle(&self) -> Result<(), Failure> {
        self.connections().drain()
    }
}

/// Returns a token as long as those of the others.
fn uuid() -> String {
    uuid::Uuid::new_v4().to_string()
}
