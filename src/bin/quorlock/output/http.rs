//! A small HTTP server, for the exporter and for the probes of `lead`.

use std::convert::Infallible;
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

/// Most connections at a time. Further ones wait.
const MOST_CONNECTIONS: usize = 64;
/// How long a client may take to send a request.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a connection may last, a survey and the client's reading included.
const LONGEST: Duration = Duration::from_secs(30);

pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

pub(crate) type Answer = Response<Full<Bytes>>;

/// What a server answers to GET and HEAD.
pub(crate) trait Routes: Clone + Send + Sync + 'static {
    fn get(&self, request: Request<Incoming>) -> impl Future<Output = Answer> + Send;
}

/// Returns the listener and its address, in which the system has replaced port 0.
pub(crate) async fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Failure> {
    let failure = |error: io::Error| Failure::system(&format!("listen on {address}"), &error);
    let listener = TcpListener::bind(address).await.map_err(failure)?;
    let bound = listener.local_addr().map_err(failure)?;
    Ok((listener, bound))
}

/// Runs until dropped.
pub(crate) async fn serve(listener: TcpListener, routes: impl Routes) {
    let room = Arc::new(Semaphore::new(MOST_CONNECTIONS));
    let mut fails = false;
    loop {
        let Ok(permit) = room.clone().acquire_owned().await else {
            return;
        };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                // Too many open files, for example: others may be closed soon.
                if !std::mem::replace(&mut fails, true) {
                    tracing::warn!(%error, "connections are not accepted");
                }
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        if std::mem::take(&mut fails) {
            tracing::warn!("connections are accepted again");
        }
        let routes = routes.clone();
        tokio::spawn(async move {
            let answering = service_fn(move |request| answer(request, routes.clone()));
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(PATIENCE)
                // Idle connections would keep others out.
                .keep_alive(false)
                .serve_connection(TokioIo::new(stream), answering);
            // Errors are those of the client.
            let _ = timeout(LONGEST, connection).await;
            drop(permit);
        });
    }
}

async fn answer(request: Request<Incoming>, routes: impl Routes) -> Result<Answer, Infallible> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let mut response = response(
            StatusCode::METHOD_NOT_ALLOWED,
            TEXT,
            "only GET and HEAD\n".to_owned(),
        );
        let allowed = HeaderValue::from_static("GET, HEAD");
        response.headers_mut().insert(ALLOW, allowed);
        return Ok(response);
    }
    Ok(routes.get(request).await)
}

pub(crate) fn response(status: StatusCode, kind: &'static str, body: String) -> Answer {
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // The page loads nothing, and runs nothing.
    let policy = HeaderValue::from_static("default-src 'none'; style-src 'unsafe-inline'");
    headers.insert(CONTENT_SECURITY_POLICY, policy);
    response
}
