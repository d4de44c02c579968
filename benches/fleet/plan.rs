//! What a run measures, and for how long.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::common::network::Network;
use crate::contender::ContenderKind;
use crate::load::{Load, Masters};

pub(crate) const HOLD: Duration = Duration::from_millis(5);
/// What the timer's rounding and a hand-over on loopback add to a hold, roughly.
const BETWEEN_HOLDS: Duration = Duration::from_micros(2_500);

#[derive(Default)]
pub(crate) struct Plan {
    /// Only checks that the benchmark runs.
    pub(crate) quick: bool,
    pub(crate) loads: Vec<Load>,
    pub(crate) contenders: Vec<ContenderKind>,
    pub(crate) hold: Duration,
    pub(crate) retry_delay: Option<Duration>,
    pub(crate) rounds: Option<usize>,
    pub(crate) warm_up: Option<Duration>,
    pub(crate) window: Option<Duration>,
}

impl Plan {
    /// Servers trust no counter from before their start, whose time is known only to a few seconds.
    pub(crate) fn up_for(&self) -> Duration {
        Duration::from_secs(if self.quick { 0 } else { 4 })
    }

    /// The five masters always run, because the networks' round trips are measured on them.
    pub(crate) fn masters(&self) -> BTreeSet<Masters> {
        self.loads
            .iter()
            .map(|load| load.masters)
            .chain([Masters::Five])
            .collect()
    }

    /// PostgreSQL needs no further rows, because it is one server anyway, and never writes an advisory lock to disk.
    pub(crate) fn contenders(&self, load: Load) -> impl Iterator<Item = ContenderKind> {
        let all = self.contenders.iter().copied();
        all.filter(move |who| who.is_redis() || (load.masters == Masters::Five && load.multi_thread))
    }

    pub(crate) fn rounds(&self) -> usize {
        self.rounds.unwrap_or(if self.quick { 1 } else { 3 })
    }

    pub(crate) fn retry_delay(&self, load: Load) -> Duration {
        self.retry_delay.unwrap_or(load.best_retry_delay())
    }

    /// Several laps, because all clients arrive and subscribe at once, which keeps their runtime busy for seconds.
    pub(crate) fn warm_up(&self, load: Load) -> Duration {
        self.warm_up.unwrap_or(match self.quick {
            true => Duration::from_millis(50),
            false if load.network == Network::Regions => (3 * self.lap(load)).max(Duration::from_secs(1)),
            false => (3 * self.lap(load)).max(Duration::from_millis(500)),
        })
    }

    pub(crate) fn window(&self, load: Load) -> Duration {
        self.window.unwrap_or(match (load.network, load.names) {
            _ if self.quick => Duration::from_millis(200),
            (Network::Loopback, None) => Duration::from_millis(500),
            (Network::Loopback, _) | (_, None) => (2 * self.lap(load)).max(Duration::from_secs(2)),
            (Network::Zones, _) => Duration::from_secs(3),
            (Network::Regions, _) => Duration::from_secs(5),
        })
    }

    /// A quorlock client has up to three connections to each of five nodes, and PostgreSQL needs a session for each task.
    /// A forwarder adds two sockets to each connection.
    pub(crate) fn open_files(&self) -> u64 {
        let sockets = self.loads.iter().map(|load| {
            let each = if load.network == Network::Loopback { 1 } else { 3 };
            each * load.clients * load.tasks.max(3 * 5)
        });
        sockets.max().unwrap_or(0) as u64 + 500
    }

    /// Returns how long a fair lock on loopback needs to serve each task once.
    fn lap(&self, load: Load) -> Duration {
        (self.hold + BETWEEN_HOLDS).mul_f64(load.tasks_per_name())
    }
}
