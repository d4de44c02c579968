use std::env;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use crate::common::Outcome;
use crate::common::network::Network;
use crate::contender::ContenderKind;
use crate::load::{
    CONTENDED, DURABLE, FEW_WAITERS, Load, MANY_WAITERS, ONE_SERVER, ONE_THREAD, PUBLISHED, UNCONTENDED,
};
use crate::plan::{HOLD, Plan};

const KNOWN: &str = "known: --quick --rows ROWS --only NAME --seconds N --warm-up SECONDS --rounds N --hold MS \
                     --retry-delay MS --json FILE";
const ALL_ROWS: [&str; 7] = [
    "published",
    "contended",
    "one-thread",
    "one-server",
    "durable",
    "uncontended",
    "one-name",
];
const QUICK_ROWS: [&str; 3] = ["regions:3,2,2", "loopback:4,2,4", "durable"];

pub(crate) struct Arguments {
    pub(crate) plan: Plan,
    pub(crate) json: Option<PathBuf>,
}

impl Arguments {
    pub(crate) fn parse() -> Outcome<Arguments> {
        let mut plan = Plan {
            hold: HOLD,
            ..Plan::default()
        };
        let (mut json, mut only, mut benched) = (None, Vec::new(), false);
        let mut words = env::args().skip(1);
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(format!("{word} needs a value"));
            match word.as_str() {
                "--bench" => benched = true,
                "--quick" => plan.quick = true,
                "--rows" => add_rows(&value()?, &mut plan)?,
                "--only" => only.push(contender(&value()?)?),
                "--seconds" => plan.window = Some(seconds(&value()?)?),
                "--warm-up" => plan.warm_up = Some(seconds(&value()?)?),
                "--rounds" => plan.rounds = Some(count(&value()?)?),
                "--hold" => plan.hold = seconds(&value()?)? / 1_000,
                "--retry-delay" => plan.retry_delay = Some(Duration::from_millis(count(&value()?)? as u64)),
                "--json" => json = Some(value()?.into()),
                _ => return Err(format!("unknown argument `{word}`; {KNOWN}").into()),
            }
        }
        // `cargo test --all-targets` runs benchmarks too, only to check that they run.
        plan.quick |= !benched;
        if plan.loads.is_empty() {
            for rows in if plan.quick {
                &QUICK_ROWS[..]
            } else {
                &["published"]
            } {
                add_rows(rows, &mut plan)?;
            }
        }
        plan.contenders = ContenderKind::ALL.to_vec();
        plan.contenders
            .retain(|who| only.is_empty() || only.contains(who));
        Ok(Arguments { plan, json })
    }
}

fn add_rows(word: &str, plan: &mut Plan) -> Outcome {
    let loads = match word {
        "published" => PUBLISHED.to_vec(),
        "contended" => CONTENDED.to_vec(),
        "one-server" => ONE_SERVER.to_vec(),
        "one-thread" => ONE_THREAD.to_vec(),
        "durable" => vec![DURABLE],
        "uncontended" => UNCONTENDED.to_vec(),
        "one-name" => vec![FEW_WAITERS, MANY_WAITERS],
        _ => vec![load(word).ok_or_else(|| {
            let (rows, networks) = (ALL_ROWS.join("; "), Network::ALL.map(Network::name).join("|"));
            format!("no rows are called `{word}`; known: {rows}; {networks}:CLIENTS,TASKS,NAMES")
        })?],
    };
    for load in loads {
        if !plan.loads.contains(&load) {
            plan.loads.push(load);
        }
    }
    Ok(())
}

fn load(word: &str) -> Option<Load> {
    let (name, numbers) = word.split_once(':')?;
    let network = Network::ALL.into_iter().find(|network| network.name() == name)?;
    let numbers: Outcome<Vec<usize>> = numbers.split(',').map(count).collect();
    let [clients, tasks, names] = numbers.ok()?.try_into().ok()?;
    Some(Load::shared(network, clients, tasks, names))
}

fn contender(word: &str) -> Outcome<ContenderKind> {
    match word {
        "quorlock" => Ok(ContenderKind::Quorlock),
        "rslock" => Ok(ContenderKind::Rslock),
        "postgres" => Ok(ContenderKind::Postgres),
        _ => Err(format!("no contender is called `{word}`; known: quorlock; rslock; postgres").into()),
    }
}

fn count(word: &str) -> Outcome<usize> {
    let count = word.parse().map(NonZeroUsize::get);
    Ok(count.map_err(|_| format!("`{word}` is not a whole number above 0"))?)
}

fn seconds(word: &str) -> Outcome<Duration> {
    let time = word
        .parse()
        .ok()
        .and_then(|number| Duration::try_from_secs_f64(number).ok());
    Ok(time.ok_or_else(|| format!("`{word}` is not a number of 0 or more"))?)
}
