//! The command line.

use std::env;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use crate::common::Outcome;

const KNOWN: &str = "known: --quick --nodes N --workers N --rounds N --json FILE";

#[derive(Default)]
pub(crate) struct Arguments {
    pub(crate) quick: bool,
    pub(crate) nodes: Vec<usize>,
    pub(crate) workers: Vec<usize>,
    pub(crate) rounds: usize,
    pub(crate) json: Option<PathBuf>,
}

impl Arguments {
    pub(crate) fn parse() -> Outcome<Arguments> {
        let mut arguments = Arguments::default();
        let mut benched = false;
        let mut rounds = None;
        let mut words = env::args().skip(1);
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(format!("{word} needs a value"));
            match word.as_str() {
                "--bench" => benched = true,
                "--quick" => arguments.quick = true,
                "--nodes" => arguments.nodes.push(count(&value()?)?),
                "--workers" => arguments.workers.push(count(&value()?)?),
                "--rounds" => rounds = Some(count(&value()?)?),
                "--json" => arguments.json = Some(value()?.into()),
                _ => return Err(format!("unknown argument `{word}`; {KNOWN}").into()),
            }
        }
        // `cargo test --all-targets` runs benchmarks too, only to check that they run.
        arguments.quick |= !benched;
        arguments.rounds = rounds.unwrap_or(if arguments.quick { 1 } else { 3 });
        if arguments.nodes.is_empty() {
            arguments.nodes = vec![5, 1];
        }
        if arguments.workers.is_empty() {
            arguments.workers = vec![2, 1];
        }
        Ok(arguments)
    }
}

fn count(word: &str) -> Outcome<usize> {
    let count = word.parse().map(NonZeroUsize::get);
    Ok(count.map_err(|_| format!("`{word}` is not a whole number above 0"))?)
}
