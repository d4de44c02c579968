//! A table for colliding names, and a table for one name.
//!
//! * *Wait* includes acquires that failed, and the time so far of those that still wait at the end. It is capped by the length of
//!   the turn.
//! * *x 8 clients* is the ratio to the same contender's rate with eight clients.
//! * *Failed* counts the acquires that returned an error, in all rounds and their warm-ups.
//! * *Server's us* is one server's CPU time for a grant, with the clients' heartbeats. It is the mean of the masters' main
//!   threads, or the sum of PostgreSQL's sessions, and needs Linux.
//! * *Replicated bytes* is the growth of a master's `master_repl_offset` for a grant: what each replica would receive, published
//!   messages included. The masters keep a replication backlog, but have no replicas. PostgreSQL does not replicate advisory
//!   locks.
//!
//! A dash means that there was no grant to divide by, or that the server gave no figure within 2 s.

use serde_json::json;

use crate::common::report::{Report, Row};
use crate::contender::ContenderKind;
use crate::figures::{P99, RATE, Series};
use crate::plan::{Load, ONE_NAME};

pub(crate) fn add(all: &[Series], report: &mut Report) {
    let find = |load: Load, who| all.iter().find(|series| series.load == load && series.who == who);
    let (mut colliding, mut one_name) = (Vec::new(), Vec::new());
    for series in all {
        let mut row = Row::new(series.label());
        row.show("grants/s", "grants_per_s", series.median(RATE), 0);
        if series.load.names == 1 {
            let few = find(ONE_NAME[0], series.who);
            row.show("x 8 clients", "rate_to_8_clients", series.ratio(few, RATE), 2);
            row.show("wait p99, ms", "wait_p99_ms", series.median(P99), 0);
            one_name.push(with_costs(row, series));
        } else {
            let rslock = find(series.load, ContenderKind::RslockTuned);
            row.show("x rslock", "rate_to_rslock", series.ratio(rslock, RATE), 2);
            row.show("wait p99, ms", "wait_p99_ms", series.median(P99), 1);
            row.show("x rslock", "p99_to_rslock", series.ratio(rslock, P99), 2);
            colliding.push(with_costs(row, series));
        }
    }
    report.table("colliding names", "clients x tasks", colliding);
    report.table("one name", "clients x tasks", one_name);
}

fn with_costs(mut row: Row, series: &Series) -> Row {
    // A median would hide the failures of a single round.
    let failed: usize = series.rounds.iter().map(|turn| turn.failed_acquires).sum();
    row.show("failed", "failed_acquires", failed as f64, 0);
    let (time, bytes) = (
        series.median(|turn| turn.server_us),
        series.median(|turn| turn.replicated_bytes),
    );
    row.show("server's us", "server_us", time, 0);
    row.show("replicated bytes", "replicated_bytes", bytes, 0);
    row.keep("rounds", json!(series.rounds));
    row
}
