//! Answers HTTP requests.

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

const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";
const PAGE: &str = "text/html; charset=utf-8";

#[derive(Clone)]
pub(super) struct Pages {
    /// Whether the server's address is loopback.
    pub(super) is_local: bool,
    pub(super) surveyor: Arc<Surveyor>,
}

impl Routes for Pages {
    async fn get(&self, request: Request<Incoming>) -> Answer {
        if self.is_local && !is_asked_by_address(&request) {
            return response(
            StatusCode::MISDIRECTED_REQUEST,
            TEXT,
            "this exporter listens on its host only: ask for localhost or an IP address (a proxy sends Host: localhost)\n".to_owned(),
        );
        }
        match request.uri().path() {
            "/" => response(StatusCode::OK, PAGE, page::html(&self.surveyor.survey().await)),
            "/metrics" => response(
                StatusCode::OK,
                METRICS,
                prometheus::text(&self.surveyor.survey().await),
            ),
            "/healthz" => {
                let verdict = Verdict::of(&self.surveyor.nodes().await);
                let status = match verdict.is_quorum() {
                    true => StatusCode::OK,
                    false => StatusCode::SERVICE_UNAVAILABLE,
                };
                response(status, TEXT, verdict.words() + "\n")
            }
            _ => response(
                StatusCode::NOT_FOUND,
                TEXT,
                "there are /, /metrics and /healthz\n".to_owned(),
            ),
        }
    }
}

/// Returns whether the client asked for `localhost` or an IP address. With DNS rebinding, another site's page asks for that site's
/// name, and browsers would let it read the answer.
fn is_asked_by_address(request: &Request<Incoming>) -> bool {
    let Some(host) = request.headers().get(HOST) else {
        return true; // no browser
    };
    let authority = host.to_str().ok().and_then(|host| host.parse::<Authority>().ok());
    authority.is_some_and(|authority| {
        let host = authority.host().to_ascii_lowercase();
        let name = host.trim_end_matches('.');
        // Browsers take these names for this machine, whatever a name server says (RFC 6761).
        let is_localhost = name == "localhost" || name.ends_with(".localhost");
        let address = host.trim_start_matches('[').trim_end_matches(']');
        is_localhost || address.parse::<IpAddr>().is_ok()
    })
}
