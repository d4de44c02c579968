//! The loads, and the size of their measurements.

use std::fmt;
use std::time::Duration;

use crate::contender::ContenderKind;

pub(crate) const CONTENDERS: [ContenderKind; 3] = [
    ContenderKind::Quorlock,
    ContenderKind::RslockTuned,
    ContenderKind::PostgresBlocking,
];

pub(crate) const COLLIDING: [Load; 3] = [Load::new(16, 2, 16), Load::new(16, 2, 64), Load::new(4, 16, 256)];
pub(crate) const ONE_NAME: [Load; 4] = [
    Load::new(8, 1, 1),
    Load::new(64, 1, 1),
    Load::new(256, 1, 1),
    Load::new(1_000, 1, 1),
];
pub(crate) const QUICK: [Load; 3] = [Load::new(4, 2, 4), Load::new(8, 1, 1), Load::new(16, 1, 1)];

pub(crate) const HOLD: Duration = Duration::from_millis(5);
/// What the timer's rounding and a hand-over add to a hold, roughly.
const BETWEEN_HOLDS: Duration = Duration::from_micros(2_500);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Load {
    pub(crate) names: usize,
    pub(crate) clients: usize,
    /// Of each client.
    pub(crate) tasks: usize,
}

impl Load {
    pub(crate) const fn new(clients: usize, tasks: usize, names: usize) -> Load {
        Load {
            names,
            clients,
            tasks,
        }
    }

    pub(crate) fn all_tasks(self) -> usize {
        self.clients * self.tasks
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} x {}", self.clients, self.tasks)?;
        match self.names {
            1 => Ok(()),
            names => write!(f, ", {names} names"),
        }
    }
}

#[derive(Default)]
pub(crate) struct Plan {
    /// Only checks that the benchmark runs.
    pub(crate) quick: bool,
    pub(crate) loads: Vec<Load>,
    pub(crate) contenders: Vec<ContenderKind>,
    pub(crate) hold: Duration,
    pub(crate) rounds: Option<usize>,
    pub(crate) warm_up: Option<Duration>,
    pub(crate) window: Option<Duration>,
    /// Ends a turn after so many acquires, so that two builds do the same work under an instruction counter.
    pub(crate) acquires: Option<usize>,
}

impl Plan {
    /// Servers trust no counter from before their start, whose time is known only to a few seconds.
    pub(crate) fn up_for(&self) -> Duration {
        Duration::from_secs(if self.quick { 0 } else { 4 })
    }

    pub(crate) fn rounds(&self, load: Load) -> usize {
        let once = self.quick || self.acquires.is_some() || self.lap(load) > Duration::from_secs(4);
        self.rounds.unwrap_or(if once { 1 } else { 3 })
    }

    /// At least a lap, because the waits of the first lap are shorter than all later waits.
    pub(crate) fn warm_up(&self, load: Load) -> Duration {
        self.warm_up.unwrap_or(match self.acquires {
            Some(_) => Duration::ZERO,
            None if self.quick => Duration::from_millis(50),
            None => (2 * self.lap(load)).max(Duration::from_millis(500)),
        })
    }

    pub(crate) fn window(&self, load: Load) -> Duration {
        self.window.unwrap_or(match self.acquires {
            Some(_) => Duration::from_secs(600),
            None if self.quick => Duration::from_millis(200),
            None => self.lap(load).max(Duration::from_secs(2)),
        })
    }

    /// A quorlock client has up to three connections to each of five nodes. PostgreSQL needs a session for each task.
    pub(crate) fn open_files(&self) -> u64 {
        let sockets = self.loads.iter().map(|load| load.clients * load.tasks.max(3 * 5));
        sockets.max().unwrap_or(0) as u64 + 500
    }

    /// Returns how long a fair lock needs to serve each task once.
    fn lap(&self, load: Load) -> Duration {
        (self.hold + BETWEEN_HOLDS).mul_f64(load.all_tasks() as f64 / load.names as f64)
    }
}
