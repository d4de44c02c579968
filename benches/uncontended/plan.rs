//! The arguments, and the size of the measurements.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use crate::Outcome;

pub(crate) struct Plan {
    pub(crate) rounds: usize,
    pub(crate) pairs: usize,
    pub(crate) window: Duration,
    /// The rounds on a Sentinel group and on a cluster.
    pub(crate) deployment_rounds: usize,
    pub(crate) fsync_rounds: usize,
    pub(crate) fsync_pairs: usize,
    /// Pairs with distant nodes, which take longer.
    pub(crate) far_pairs: usize,
    pub(crate) most_held: usize,
    /// How many names are locked before the keys are counted.
    pub(crate) names: usize,
    pub(crate) stop_rounds: usize,
    pub(crate) stop_window: Duration,
    /// From the stop of a node to the second measurement. By then, quorlock has given up the connection.
    pub(crate) stopped_for: Duration,
}

impl Plan {
    pub(crate) const FULL: Plan = Plan {
        rounds: 7,
        pairs: 700,
        window: Duration::from_millis(300),
        deployment_rounds: 3,
        fsync_rounds: 3,
        fsync_pairs: 200,
        far_pairs: 50,
        most_held: 100_000,
        names: 1_000_000,
        stop_rounds: 3,
        stop_window: Duration::from_millis(800),
        stopped_for: Duration::from_millis(3_600),
    };

    pub(crate) const QUICK: Plan = Plan {
        rounds: 1,
        pairs: 100,
        window: Duration::from_millis(200),
        deployment_rounds: 1,
        fsync_rounds: 1,
        fsync_pairs: 30,
        far_pairs: 5,
        most_held: 100,
        names: 2_000,
        stop_rounds: 1,
        stop_window: Duration::from_millis(150),
        stopped_for: Duration::from_millis(400),
    };
}

pub(crate) const PARTS: [&str; 8] = [
    "peer", "latency", "stopped", "disk", "network", "spread", "nodes", "held",
];

pub(crate) struct Arguments {
    pub(crate) quick: bool,
    /// The only part to run.
    only: Option<String>,
    /// The server programs for the part "peer". Without any, it uses the installed one.
    pub(crate) servers: Vec<PathBuf>,
    pub(crate) json: Option<PathBuf>,
    pub(crate) charts: Option<PathBuf>,
}

impl Arguments {
    pub(crate) fn parse() -> Outcome<Arguments> {
        let mut parsed = Arguments {
            quick: false,
            only: None,
            servers: Vec::new(),
            json: None,
            charts: None,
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
                Some("--charts") => {
                    parsed.charts = Some(words.next().ok_or("--charts needs a folder")?.into());
                }
                _ => {
                    return Err(format!(
                        "unknown argument {word:?}; \
                         known: --quick --only PART --server PROGRAM --json FILE --charts FOLDER"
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
