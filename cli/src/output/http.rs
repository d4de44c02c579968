//! A small HTTP/1 server, for the metrics of `quorlock exporter` and the health checks of `quorlock lead`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::exit::Failure;

/// The maximum number of concurrent connections. Further clients wait in the listen backlog.
const MAX_CONNECTIONS: usize = 64;
/// How long a client may take to send its request headers.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum lifetime of a connection, including the time to query the nodes and to send the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The content type of plain-text responses.
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

/// An HTTP response whose body is in memory.
pub(crate) type Answer = Response<Full<Bytes>>;

/// The handler for a server's GET, HEAD and OPTIONS requests.
pub(crate) trait Routes: Clone + Send + Sync + 'static {
    fn get(&self, request: Request<Incoming>) -> impl Future<Output = Answer> + Send;
}

/// Binds `address`. Returns the listener and its actual address, which has the assigned port if port 0 was
/// requested.
pub(crate) async fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Failure> {
    let failure = |error: io::Error| Failure::system(&format!("listen on {address}"), &error);
    let listener = TcpListener::bind(address).await.map_err(failure)?;
    let bound = listener.local_addr().map_err(failure)?;
    Ok((listener, bound))
}

/// Serves `routes` on `listener`, with one task per connection, until the future is dropped.
pub(crate) async fn serve(listener: TcpListener, routes: impl Routes) {
    let connection_permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut is_accept_failing = false;
    loop {
        let Ok(permit) = connection_permits.clone().acquire_owned().await else {
            return;
        };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                // The error may be temporary, such as too many open files. Warn once, and retry after a
                // pause.
                if !is_accept_failing {
                    is_accept_failing = true;
                    tracing::warn!(%error, "the HTTP server cannot accept connections");
                }
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        if is_accept_failing {
            is_accept_failing = false;
            tracing::warn!("the HTTP server accepts connections again");
        }
        let routes = routes.clone();
        tokio::spawn(async move {
            let service = service_fn(move |request| handle_request(request, routes.clone()));
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_READ_TIMEOUT)
                // Idle keep-alive connections would use up the connection limit.
                .keep_alive(false)
                .serve_connection(TokioIo::new(stream), service);
            // Ignore errors and timeouts: they affect only this client's connection.
            let _ = timeout(CONNECTION_TIMEOUT, connection).await;
            drop(permit);
        });
    }
}

async fn handle_request(request: Request<Incoming>, routes: impl Routes) -> Result<Answer, !> {
    Ok(match *request.method() {
        Method::GET | Method::HEAD => routes.get(request).await,
        // HAProxy's health check sends OPTIONS by default. hyper leaves out the body only for HEAD.
        Method::OPTIONS => routes.get(request).await.map(|_| Full::default()),
        _ => {
            let text = "only GET, HEAD and OPTIONS\n".to_owned();
            let mut response = response(StatusCode::METHOD_NOT_ALLOWED, TEXT, text);
            let allowed = HeaderValue::from_static("GET, HEAD, OPTIONS");
            response.headers_mut().insert(ALLOW, allowed);
            response
        }
    })
}

/// Builds a response with headers that forbid caching and scripts.
pub(crate) fn response(status: StatusCode, content_type: &'static str, body: String) -> Answer {
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // The served pages need only inline styles, so forbid all scripts and external resources.
    let policy = HeaderValue::from_static("default-src 'none'; style-src 'unsafe-inline'");
    headers.insert(CONTENT_SECURITY_POLICY, policy);
    response
}
