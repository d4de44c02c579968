//! The arguments, and the size of the measurements.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use crate::Outcome;

pub(crate) struct Plan {
    pub(crate) rounds: usize,
    pub(crate) most_latency_rounds: usize,
    pub(crate) window: Duration,
}

impl Plan {
    pub(crate) const FULL: Plan = Plan {
        rounds: 5,
        most_latency_rounds: usize::MAX,
        window: Duration::from_millis(300),
    };

    pub(crate) const QUICK: Plan = Plan {
        rounds: 1,
        most_latency_rounds: 1,
        window: Duration::from_millis(200),
    };
}

const PARTS: [&str; 3] = ["peer", "latency", "throughput"];

pub(crate) struct Arguments {
    pub(crate) quick: bool,
    /// The only part to run.
    only: Option<String>,
    /// The server programs for the part "peer". Without any, it uses the installed one.
    pub(crate) servers: Vec<PathBuf>,
    pub(crate) json: Option<PathBuf>,
}

impl Arguments {
    pub(crate) fn parse() -> Outcome<Arguments> {
        let mut parsed = Arguments {
            quick: false,
            only: None,
            servers: Vec::new(),
            json: None,
        };
        let mut benched = false;
        let mut words = env::args_os().skip(1);
        while let Some(word) = words.next() {
            match word.to_str() {
                Some("--bench") => benched = true,
                Some("--quick") => parsed.quick = true,
                Some("--only") => {
                    let part = words.next().and_then(|word| word.into_string().ok());
                    parsed.only = Some(
                        part.filter(|part| PARTS.contains(&part.as_str()))
                            .ok_or_else(|| format!("--only needs one of {PARTS:?}"))?,
                    );
                }
                Some("--server") => parsed
                    .servers
                    .push(words.next().ok_or("--server needs a program")?.into()),
                Some("--json") => parsed.json = Some(words.next().ok_or("--json needs a file")?.into()),
                _ => {
                    return Err(format!(
                        "unknown argument {word:?}; \
                         known: --quick --only PART --server PROGRAM --json FILE"
                    )
                    .into());
                }
            }
        }
        // `cargo test --all-targets` runs benchmarks too, only to check that they run.
        parsed.quick |= !benched;
        Ok(parsed)
    }

    pub(crate) fn wants(&self, part: &str) -> bool {
        match &self.only {
            Some(only) => only == part,
            // "peer" has a report of its own, so a full run leaves it out.
            None => part != "peer" || self.quick,
        }
    }

    pub(crate) fn wants_only(&self, part: &str) -> bool {
        self.only.as_deref() == Some(part)
    }
}
