//! `quorlock exporter`: an HTTP server with Prometheus metrics, a health check and a status page for the nodes, their
//! locks and the scheduled jobs.
//!
//! Requests are answered from a survey, a briefly cached snapshot of all nodes and locks.
//!
//! * `server.rs`: routes the HTTP requests.
//! * `prometheus.rs`: formats a survey as Prometheus metrics.
//! * `page.rs`: formats a survey as an HTML page.

mod page;
mod prometheus;
mod server;

use std::time::Duration;

use serde_json::json;

use crate::args::Exporter;
use crate::connect::credentials;
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::report::Report;
use crate::output::{http, out};
use crate::process::signals::{self, Signals};
use crate::survey::surveyor::Surveyor;

/// How long a snapshot of the nodes and locks is reused. This limits the load that frequent requests put on the nodes.
const SURVEY_CACHE_TTL: Duration = Duration::from_secs(5);

pub(crate) async fn exporter(arguments: Exporter, report: &Report) -> Result<End, Failure> {
    credentials::keep_stderr_out_of_faults(report);
    let mut signals = Signals::listen(&signals::END)?;
    let (listener, address) = http::listen(arguments.listen).await?;
    let surveyor = match signals
        .or(Surveyor::start_with_jobs(
            &arguments.existing,
            &arguments.times,
            SURVEY_CACHE_TTL,
        ))
        .await
    {
        Ok(surveyor) => surveyor?,
        Err(_) => return Ok(End::Code(exit::OK)),
    };
    let url = format!("http://{address}/");
    out::print(report, || json!({ "url": url }), || format!("{url}\n"))?;
    let pages = server::Pages {
        is_loopback: address.ip().to_canonical().is_loopback(),
        surveyor: surveyor.clone(),
    };
    tokio::select! {
        () = http::serve(listener, pages) => {}
        () = surveyor.run_doctor_periodically() => {}
        _ = signals.next() => {}
    }
    Ok(End::Code(exit::OK))
}
