//! The tables of the loads.
//!
//! * *Wait* includes acquires that failed, and the time so far of those that still wait at the end. It is capped by the length of
//!   the turn.
//! * *Free* is the mean time for which a name is wanted and has no holder, before a grant. It begins when the last holder's work
//!   ends, or when a task asks for a name that nobody holds or wants. Its unit is the network's round trip to a majority of the
//!   masters, also for PostgreSQL.
//! * A cell has the median of the rounds, and the lowest and the highest, whose difference is the *spread*. The
//!   better of quorlock's and rslock's figures is bold if the ranges do not overlap, and the lead exceeds the
//!   spread of each.
//! * *Scripts* and *commands* are per server and grant. The commands include those within scripts.
//! * *Rate x 8 clients* compares two rows, and so two retry delays of rslock.
//! * *Failed* counts the acquires that returned an error, in all rounds and their warm-ups.
//! * *Server's us* is one server's CPU time for a grant, with the clients' heartbeats. It is the mean of the masters' main
//!   threads, or the sum of PostgreSQL's sessions, and needs Linux.
//! * *Replicated bytes* is the growth of a master's `master_repl_offset` for a grant: what each replica would receive, published
//!   messages included. The masters keep a replication backlog, but have no replicas. PostgreSQL does not replicate advisory
//!   locks.
//!
//! A dash means that the contender did not take part, that there was no grant to divide by, or that the server gave no figure
//! within 2 s.

use serde_json::json;

use crate::common::report::{Report, Row, number};
use crate::contender::ContenderKind;
use crate::figures::{FREE, Figure, P99, RATE, Series};
use crate::load::{CONTENDED, FEW_WAITERS, Load, MANY_WAITERS};
use crate::plan::Plan;

#[derive(Clone, Copy)]
enum Better {
    More,
    Less,
}

pub(crate) fn add(plan: &Plan, all: &[Series], report: &mut Report) {
    for (title, figure, better, decimals) in [
        ("grants a second", RATE, Better::More, 0),
        ("wait in ms, 99th percentile", P99, Better::Less, 1),
        ("free, in round trips", FREE, Better::Less, 1),
    ] {
        let rows = plan
            .loads
            .iter()
            .map(|&load| side_by_side(load, &plan.contenders, all, figure, better, decimals));
        report.table(title, "network: clients x tasks", rows.collect());
    }
    let costs = all.iter().filter(|series| {
        CONTENDED.contains(&series.load) && series.load.names != Some(1) && series.who.is_redis()
    });
    let costs = costs.map(|series| with_costs(Row::new(series.label()), series));
    report.table(
        "a server's work for a grant",
        "network: clients x tasks",
        costs.collect(),
    );
    let crowds = all.iter().filter(|series| series.load == MANY_WAITERS);
    let crowds = crowds.map(|series| crowd(series, all));
    report.table(
        "one name",
        &format!("{} clients", MANY_WAITERS.clients),
        crowds.collect(),
    );
    report.table(
        "details",
        "network: clients x tasks",
        all.iter().map(details).collect(),
    );
}

fn side_by_side(
    load: Load,
    contenders: &[ContenderKind],
    all: &[Series],
    figure: Figure,
    better: Better,
    decimals: usize,
) -> Row {
    let find = |who| Series::find(all, load, who);
    let mut row = Row::new(load.to_string());
    for &who in contenders {
        let Some(series) = find(who) else {
            row.show(who.name(), who.name(), f64::NAN, decimals);
            continue;
        };
        let rival = match who {
            ContenderKind::Quorlock => find(ContenderKind::Rslock),
            ContenderKind::Rslock => find(ContenderKind::Quorlock),
            ContenderKind::Postgres => None,
        };
        let leads = rival.is_some_and(|rival| match better {
            Better::More => series.is_clearly_above(rival, figure),
            Better::Less => rival.is_clearly_above(series, figure),
        });
        let bold = if leads { "**" } else { "" };
        let (lowest, highest) = series.range(figure);
        let [median, lowest, highest] =
            [series.median(figure), lowest, highest].map(|value| number(value, decimals));
        row.cell(who.name(), format!("{bold}{median}{bold} ({lowest}–{highest})"));
        row.keep(who.name(), series.median(figure));
    }
    let ratio = find(ContenderKind::Quorlock).map(|own| own.ratio(find(ContenderKind::Rslock), figure));
    row.show("x rslock", "ratio_to_rslock", ratio.unwrap_or(f64::NAN), 2);
    row
}

fn crowd(series: &Series, all: &[Series]) -> Row {
    let mut row = Row::new(series.who.name());
    let ratio = series.ratio(Series::find(all, FEW_WAITERS, series.who), RATE);
    row.show(
        &format!("rate x {} clients", FEW_WAITERS.clients),
        "rate_to_few",
        ratio,
        2,
    );
    with_costs(row, series)
}

fn details(series: &Series) -> Row {
    let mut row = Row::new(series.label());
    row.show(
        "wait p50, ms",
        "wait_p50_ms",
        series.median(|turn| turn.wait_p50_ms),
        1,
    );
    row.show(
        "longest",
        "longest_wait_ms",
        series.median(|turn| turn.longest_wait_ms),
        1,
    );
    row.show("free, ms", "free_ms", series.median(|turn| turn.free_ms), 2);
    row.show("p50", "free_p50_ms", series.median(|turn| turn.free_p50_ms), 2);
    // A median would hide the failures of a single round.
    let failed: usize = series.rounds.iter().map(|turn| turn.failed_acquires).sum();
    row.show("failed", "failed_acquires", failed as f64, 0);
    row.keep("rounds", json!(series.rounds));
    with_costs(row, series)
}

fn with_costs(mut row: Row, series: &Series) -> Row {
    row.show(
        "server's us",
        "server_us",
        series.median(|turn| turn.server_us),
        0,
    );
    row.show("scripts", "scripts", series.median(|turn| turn.scripts), 2);
    row.show("commands", "commands", series.median(|turn| turn.commands), 1);
    let bytes = series.median(|turn| turn.replicated_bytes);
    row.show("replicated bytes", "replicated_bytes", bytes, 0);
    row
}
