//! The results of the turns.

use serde::Serialize;

use crate::common::stats::median;
use crate::contender::ContenderKind;
use crate::load::Load;

/// Of one turn.
#[derive(Serialize)]
pub(crate) struct Figures {
    pub(crate) seconds: f64,
    pub(crate) grants_per_s: f64,
    pub(crate) wait_p50_ms: f64,
    pub(crate) wait_p99_ms: f64,
    pub(crate) longest_wait_ms: f64,
    /// The mean time for which a name was wanted and free before a grant.
    pub(crate) free_ms: f64,
    pub(crate) free_p50_ms: f64,
    /// The mean, in round trips to a majority.
    pub(crate) free_round_trips: f64,
    pub(crate) failed_acquires: usize,
    /// One server's CPU time for a grant.
    pub(crate) server_us: f64,
    /// By one server, for a grant.
    pub(crate) replicated_bytes: f64,
    pub(crate) scripts: f64,
    /// With those within scripts.
    pub(crate) commands: f64,
}

pub(crate) type Figure = fn(&Figures) -> f64;

pub(crate) const RATE: Figure = |turn| turn.grants_per_s;
pub(crate) const P99: Figure = |turn| turn.wait_p99_ms;
pub(crate) const FREE: Figure = |turn| turn.free_round_trips;

/// The turns of one contender under one load.
pub(crate) struct Series {
    pub(crate) load: Load,
    pub(crate) who: ContenderKind,
    pub(crate) rounds: Vec<Figures>,
}

impl Series {
    pub(crate) fn new(load: Load, who: ContenderKind) -> Series {
        Series {
            load,
            who,
            rounds: Vec::new(),
        }
    }

    pub(crate) fn find(all: &[Series], load: Load, who: ContenderKind) -> Option<&Series> {
        all.iter().find(|series| series.load == load && series.who == who)
    }

    pub(crate) fn label(&self) -> String {
        format!("{}: {}", self.load, self.who.name())
    }

    pub(crate) fn median(&self, figure: Figure) -> f64 {
        median(self.rounds.iter().map(figure))
    }

    /// Returns the lowest and the highest of the rounds' figures.
    pub(crate) fn range(&self, figure: Figure) -> (f64, f64) {
        let values = self.rounds.iter().map(figure).filter(|value| value.is_finite());
        (
            values.clone().fold(f64::NAN, f64::min),
            values.fold(f64::NAN, f64::max),
        )
    }

    /// Returns whether this range is above that of `other`, and the medians differ by more than the spread of
    /// either. Fewer than three rounds show no spread.
    pub(crate) fn is_clearly_above(&self, other: &Series, figure: Figure) -> bool {
        let lead = self.median(figure) - other.median(figure);
        let ranges = [self.range(figure), other.range(figure)];
        let [(own_lowest, _), (_, other_highest)] = ranges;
        self.rounds.len() >= 3
            && own_lowest > other_highest
            && ranges.iter().all(|(lowest, highest)| lead > highest - lowest)
    }

    /// Returns the median of the rounds' ratios; NaN without a base.
    pub(crate) fn ratio(&self, base: Option<&Series>, figure: Figure) -> f64 {
        let pairs = self
            .rounds
            .iter()
            .zip(base.into_iter().flat_map(|base| &base.rounds));
        median(pairs.map(|(own, base)| figure(own) / figure(base)))
    }
}
