//! Picks free loopback ports, and keeps them reserved while a node's server is down.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use tokio::net::{TcpListener, TcpSocket};

/// A loopback port that the kernel has picked.
///
/// On Linux, a socket that is bound but never listens reserves the port. The kernel then assigns the port to
/// no other process, but Redis can still bind it, because it uses SO_REUSEADDR. So a node keeps its port
/// while it is down. On other systems such a socket would make the server's bind fail, so the port is not
/// reserved, and starting a server may have to be retried.
#[derive(Debug)]
pub(crate) struct Port {
    addr: SocketAddr,
    _reservation: Option<TcpSocket>,
}

impl Port {
    pub(crate) fn pick() -> io::Result<Port> {
        let socket = bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
        let addr = socket.local_addr()?;
        Ok(Port {
            addr,
            _reservation: cfg!(target_os = "linux").then_some(socket),
        })
    }

    /// Picks a port for a Redis Cluster server, and also reserves its cluster bus port. The bus port is
    /// always 10,000 higher, because Redis 6.2 cannot configure it.
    pub(crate) fn pick_with_bus() -> io::Result<(Port, Port)> {
        (0..100)
            .find_map(|_| Port::try_pick_with_bus())
            .ok_or_else(|| io::ErrorKind::AddrInUse.into())
    }

    fn try_pick_with_bus() -> Option<(Port, Port)> {
        let port = Port::pick().ok()?;
        let addr = SocketAddr::new(port.addr.ip(), port.addr.port().checked_add(10_000)?);
        // Test the bus port without SO_REUSEADDR first. With that option, the bind would succeed even if another
        // node had reserved the port.
        TcpSocket::new_v4().ok()?.bind(addr).ok()?;
        let socket = bind(addr).ok()?;
        let _reservation = cfg!(target_os = "linux").then_some(socket);
        Some((port, Port { addr, _reservation }))
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Listens on the port. Must be called within a tokio runtime.
    pub(crate) fn listen(&self) -> io::Result<TcpListener> {
        bind(self.addr)?.listen(1024)
    }
}

fn bind(addr: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    Ok(socket)
}
