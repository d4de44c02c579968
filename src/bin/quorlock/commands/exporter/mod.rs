//! `quorlock exporter`: serves metrics of nodes and locks, and a page.
//!
//! `prometheus.rs` and `page.rs` show a survey, `server.rs` answers requests.

mod page;
mod prometheus;
mod server;

use std::time::Duration;

use serde_json::json;

use crate::args::Exporter;
use crate::connect::{guard, locking};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::report::Report;
use crate::output::{http, out};
use crate::process::signals::{self, Signals};
use crate::survey::surveyor::Surveyor;

/// For how long a survey is shown.
const FRESH: Duration = Duration::from_secs(5);

pub(crate) async fn exporter(arguments: Exporter, report: &Report) -> Result<End, Failure> {
    let mut heard = Signals::listen(&signals::END)?;
    locking::check_window(
        None,
        &arguments.times,
        !guard::is_off(&arguments.existing.nodes),
        report,
    );
    let (listener, address) = http::listen(arguments.listen).await?;
    let surveyor = match heard
        .or(Surveyor::start(&arguments.existing, &arguments.times, FRESH))
        .await
    {
        Ok(surveyor) => surveyor?,
        Err(_) => return Ok(End::Code(exit::OK)),
    };
    let url = format!("http://{address}/");
    out::print(report, || json!({ "url": url }), || format!("{url}\n"))?;
    let pages = server::Pages {
        is_local: address.ip().to_canonical().is_loopback(),
        surveyor: surveyor.clone(),
    };
    tokio::select! {
        () = http::serve(listener, pages) => {}
        () = surveyor.check_again_and_again() => {}
        _ = heard.next() => {}
    }
    Ok(End::Code(exit::OK))
}
