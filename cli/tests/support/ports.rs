//! Ports that no other test or program gets.

use std::net::SocketAddr;
use std::sync::LazyLock;

use tokio::net::TcpSocket;

/// A port that refuses connections until a server of this test listens on it.
pub(crate) struct Reserved {
    pub(crate) addr: SocketAddr,
    /// Only Linux lets a server listen beside a socket that is merely bound.
    _socket: Option<TcpSocket>,
}

pub(crate) fn reserve() -> Reserved {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    Reserved {
        addr: socket.local_addr().unwrap(),
        _socket: cfg!(target_os = "linux").then_some(socket),
    }
}

/// Returns a URL that refuses connections.
pub(crate) fn nowhere() -> String {
    static CLOSED: LazyLock<Reserved> = LazyLock::new(reserve);
    format!("redis://{}", CLOSED.addr)
}
