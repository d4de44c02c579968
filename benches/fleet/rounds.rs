//! Lets the contenders take turns under all loads.

use std::collections::BTreeMap;

use crate::common::Outcome;
use crate::common::network::Network;
use crate::common::report::Report;
use crate::figures::Series;
use crate::load::{Load, Masters};
use crate::meter::Meter;
use crate::plan::Plan;
use crate::servers::Servers;
use crate::{clients, turn};

/// The contenders under one load.
struct Contest {
    load: Load,
    round_trip_ms: f64,
    series: Vec<Series>,
}

pub(crate) async fn measure(plan: &Plan, servers: &Servers, report: &mut Report) -> Outcome<Vec<Series>> {
    let mut meters = BTreeMap::new();
    for masters in plan.masters() {
        meters.insert(masters, Meter::attach(servers, masters).await?);
    }
    let mut contests = prepare(plan, servers, &meters[&Masters::Five], report).await?;
    // A round covers all loads, because the tables compare loads as well as contenders.
    for round in 0..plan.rounds() {
        for contest in &mut contests {
            let (load, count) = (contest.load, contest.series.len());
            let meter = &meters[&load.masters];
            for number in 0..count {
                let series = &mut contest.series[(round + number) % count];
                let label = format!("{}, round {}", series.label(), round + 1);
                let addresses = servers.addresses(load.masters)?;
                let turn = turn::run(series.who, load, plan, addresses, meter, contest.round_trip_ms).await;
                let Some((figures, faults)) = turn.map_err(|error| format!("{label}: {error}"))? else {
                    report.failed(format!("{label}: not connected within {:?}", clients::TIMEOUT));
                    continue;
                };
                eprintln!("{label}: {:.0} grants/s", figures.grants_per_s);
                faults.report(&label, report);
                series.rounds.push(figures);
            }
        }
    }
    // A ratio pairs the rounds of two series, so none may be missing.
    let all = contests.into_iter().flat_map(|contest| contest.series);
    Ok(all
        .filter(|series| series.rounds.len() == plan.rounds())
        .collect())
}

/// Measures the networks' round trips, and returns a contest for each load, in the plan's order.
async fn prepare(
    plan: &Plan,
    servers: &Servers,
    meter: &Meter<'_>,
    report: &mut Report,
) -> Outcome<Vec<Contest>> {
    let contest = |&load| Contest {
        load,
        round_trip_ms: f64::NAN,
        series: plan.contenders(load).map(|who| Series::new(load, who)).collect(),
    };
    let mut contests: Vec<Contest> = plan.loads.iter().map(contest).collect();
    let mut notes = Vec::new();
    let is_used = |network: &Network| plan.loads.iter().any(|load| load.network == *network);
    for network in Network::ALL.into_iter().filter(is_used) {
        let round_trip_ms = network.round_trip_ms(&servers.addresses(Masters::Five)?).await?;
        notes.push(format!("{} {round_trip_ms:.2} ms", network.name()));
        for contest in contests
            .iter_mut()
            .filter(|contest| contest.load.network == network)
        {
            contest.round_trip_ms = round_trip_ms;
        }
    }
    if !notes.is_empty() {
        report.note("round trip", &notes.join(", "));
    }
    for contest in &mut contests {
        let tasks = contest.load.all_tasks();
        for series in contest
            .series
            .extract_if(.., |series| !meter.has_room(series.who, tasks))
        {
            report.note(
                &series.label(),
                "MISSING: the server's `max_connections` is too low",
            );
        }
    }
    Ok(contests)
}
