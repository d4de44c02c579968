use std::env;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use crate::common::Outcome;
use crate::contender::ContenderKind;
use crate::plan::{COLLIDING, CONTENDERS, HOLD, Load, ONE_NAME, Plan, QUICK};

const KNOWN: &str = "known: --quick --load LOAD --only NAME --seconds N --warm-up SECONDS --rounds N --hold MS --acquires N \
                     --json FILE --charts FOLDER";

pub(crate) struct Arguments {
    pub(crate) plan: Plan,
    pub(crate) json: Option<PathBuf>,
    pub(crate) charts: Option<PathBuf>,
}

impl Arguments {
    pub(crate) fn parse() -> Outcome<Arguments> {
        let mut plan = Plan {
            hold: HOLD,
            ..Plan::default()
        };
        let (mut json, mut charts, mut only, mut benched) = (None, None, Vec::new(), false);
        let mut words = env::args().skip(1);
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(format!("{word} needs a value"));
            match word.as_str() {
                "--bench" => benched = true,
                "--quick" => plan.quick = true,
                "--load" => plan.loads.extend(loads(&value()?)?),
                "--only" => only.extend(contenders(&value()?)?),
                "--seconds" => plan.window = Some(seconds(&value()?)?),
                "--warm-up" => plan.warm_up = Some(seconds(&value()?)?),
                "--rounds" => plan.rounds = Some(count(&value()?)?),
                "--hold" => plan.hold = seconds(&value()?)? / 1_000,
                "--acquires" => plan.acquires = Some(count(&value()?)?),
                "--json" => json = Some(value()?.into()),
                "--charts" => charts = Some(value()?.into()),
                _ => return Err(format!("unknown argument `{word}`; {KNOWN}").into()),
            }
        }
        // `cargo test --all-targets` runs benchmarks too, only to check that they run.
        plan.quick |= !benched;
        if plan.loads.is_empty() {
            plan.loads = match plan.quick {
                true => QUICK.to_vec(),
                false => [&COLLIDING[..], &ONE_NAME[..]].concat(),
            };
        }
        plan.loads.sort_unstable();
        plan.loads.dedup();
        plan.contenders = CONTENDERS.to_vec();
        plan.contenders
            .retain(|who| only.is_empty() || only.contains(who));
        Ok(Arguments { plan, json, charts })
    }
}

fn loads(word: &str) -> Outcome<Vec<Load>> {
    let numbers: Outcome<Vec<usize>> = word.split(',').map(count).collect();
    match (word, numbers.as_deref()) {
        ("colliding", _) => Ok(COLLIDING.to_vec()),
        ("one-name", _) => Ok(ONE_NAME.to_vec()),
        (_, Ok(&[clients])) => Ok(vec![Load::new(clients, 1, 1)]),
        (_, Ok(&[clients, tasks, names])) => Ok(vec![Load::new(clients, tasks, names)]),
        _ => Err(
            format!("`{word}` is no load; known: colliding; one-name; CLIENTS; CLIENTS,TASKS,NAMES").into(),
        ),
    }
}

fn contenders(word: &str) -> Outcome<Vec<ContenderKind>> {
    let mut found = ContenderKind::matching(word);
    found.retain(|who| CONTENDERS.contains(who));
    if found.is_empty() {
        let names = CONTENDERS.map(ContenderKind::name).join("; ");
        return Err(format!("no contender is called `{word}`; known: {names}").into());
    }
    Ok(found)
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
