//! Terminates TLS in front of a server, so that the job's requests can be read on their way.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

pub(super) const SERVER_NAME: &str = "localhost";

/// Creates a certificate, and writes it to a file for the clients.
pub(super) fn acceptor(certificate_file: &Path) -> TlsAcceptor {
    let issued = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()]).unwrap();
    std::fs::write(certificate_file, issued.cert.pem()).unwrap();
    let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
    #[allow(deprecated, reason = "the feature `tls` promises ring")]
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], key)
        .unwrap();
    Arc::new(config).into()
}

pub(super) async fn terminate(acceptor: TlsAcceptor, listener: TcpListener, server: SocketAddr) {
    let mut connections = JoinSet::new();
    loop {
        let (client, _) = listener.accept().await.unwrap();
        connections.spawn(serve(acceptor.clone(), client, server));
    }
}

async fn serve(acceptor: TlsAcceptor, client: TcpStream, server: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let mut client = acceptor.accept(client).await?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}
