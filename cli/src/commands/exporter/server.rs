//! The exporter's HTTP routes: `/` (status page), `/metrics` and `/healthz`.

use std::net::IpAddr;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::HOST;
use hyper::http::uri::Authority;
use hyper::{Request, StatusCode};

use super::{page, prometheus};
use crate::output::http::{Answer, Routes, TEXT, response};
use crate::survey::node_states::Verdict;
use crate::survey::surveyor::Surveyor;

const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const HTML_CONTENT_TYPE: &str = "text/html; charset=utf-8";

#[derive(Clone)]
pub(super) struct Pages {
    /// Whether the server listens on a loopback address. If so, it checks the `Host` header to prevent DNS rebinding.
    pub(super) is_loopback: bool,
    pub(super) surveyor: Arc<Surveyor>,
}

impl Routes for Pages {
    async fn get(&self, request: Request<Incoming>) -> Answer {
        if self.is_loopback && !is_host_localhost_or_ip(&request) {
            return response(
            StatusCode::MISDIRECTED_REQUEST,
            TEXT,
            "this exporter listens on a loopback address, and rejects other host names: use localhost or an IP address in the URL (a proxy must send Host: localhost)\n".to_owned(),
        );
        }
        match request.uri().path() {
            "/" => response(
                StatusCode::OK,
                HTML_CONTENT_TYPE,
                page::html(&self.surveyor.survey().await),
            ),
            "/metrics" => response(
                StatusCode::OK,
                METRICS_CONTENT_TYPE,
                prometheus::text(&self.surveyor.survey().await),
            ),
            "/healthz" => {
                let verdict = Verdict::of(&self.surveyor.nodes().await);
                let status = if verdict.is_quorum() {
                    StatusCode::OK
                } else {
                    StatusCode::SERVICE_UNAVAILABLE
                };
                response(status, TEXT, verdict.words() + "\n")
            }
            _ => response(
                StatusCode::NOT_FOUND,
                TEXT,
                "not found: the paths are /, /metrics and /healthz\n".to_owned(),
            ),
        }
    }
}

/// Returns whether the `Host` header is `localhost` or an IP address.
///
/// In a DNS rebinding attack, a web page makes its own domain resolve to 127.0.0.1, so that the browser lets the page
/// read responses from this server. Such requests carry the attacker's domain in `Host`.
fn is_host_localhost_or_ip(request: &Request<Incoming>) -> bool {
    let Some(host) = request.headers().get(HOST) else {
        // Browsers always send `Host`, so this request is not from a web page.
        return true;
    };
    let authority = host.to_str().ok().and_then(|host| host.parse::<Authority>().ok());
    authority.is_some_and(|authority| {
        let host = authority.host().to_ascii_lowercase();
        let name = host.trim_end_matches('.');
        // Browsers resolve these names to the loopback address without a DNS query (RFC 6761), so they cannot be
        // rebound.
        let is_localhost = name == "localhost" || name.ends_with(".localhost");
        let address = host.trim_start_matches('[').trim_end_matches(']');
        is_localhost || address.parse::<IpAddr>().is_ok()
    })
}
