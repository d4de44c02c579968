//! Chooses the trial's situations: some fixed, a cover of all pairs of values, and more by seed.

use std::collections::HashSet;
use std::time::Duration;

use fastrand::Rng;

use super::promise::exception;
use super::situation::Caller::{Program, Tool};
use super::situation::Deployment::{Cluster, OneServer, Sentinel, ThreeMasters};
use super::situation::Distance::{Far, Near};
use super::situation::Outage::{Frozen, Refused, Replica, Reset, Swallowed, SwallowedHandshake};
use super::situation::Phase::{
    Connecting, CountingAttempt, Holding, ReadingMark, Releasing, SettingMark, Waiting,
};
use super::situation::Transport::{Plain, Tls};
use super::situation::{LONGEST_OUTAGE, Loss, Situation};

const DRAWN_SITUATIONS: usize = 100;

pub(super) fn situations(seed: u64) -> Vec<Situation> {
    [fixed(), pairwise_cover(), drawn(seed)].concat()
}

fn fixed() -> Vec<Situation> {
    vec![
        // These three have failed once.
        Situation {
            transport: Tls,
            distance: Far,
            length: Duration::from_secs(3),
            ..Situation::new(SwallowedHandshake, Holding, Tool)
        },
        Situation::new(Refused, SettingMark, Program),
        Situation {
            length: Duration::from_secs(3),
            ..Situation::new(Replica, Connecting, Tool)
        },
        // The stated exceptions.
        Situation {
            transport: Tls,
            ..Situation::new(SwallowedHandshake, Connecting, Tool)
        },
        Situation::new(Refused, CountingAttempt, Tool),
    ]
}

/// Repeatedly takes the combination with the most pairs that are still missing.
fn pairwise_cover() -> Vec<Situation> {
    // A job that need not start would show nothing about its other values.
    let promised = combinations()
        .into_iter()
        .filter(|situation| exception(situation).is_none());
    let mut candidates = Vec::from_iter(promised.map(|situation| (situation, pairs(&situation))));
    // Otherwise, all ties would go to the same values.
    Rng::with_seed(0).shuffle(&mut candidates);
    let mut cover = Vec::new();
    while let Some((best, covered)) = candidates
        .iter()
        .max_by_key(|(_, missing)| missing.len())
        .cloned()
    {
        cover.push(best);
        candidates.retain_mut(|(_, missing)| {
            missing.retain(|pair| !covered.contains(pair));
            !missing.is_empty()
        });
    }
    cover
}

fn drawn(seed: u64) -> Vec<Situation> {
    let mut random = Rng::with_seed(seed);
    let mut situations = combinations();
    random.shuffle(&mut situations);
    situations.truncate(DRAWN_SITUATIONS);
    for situation in &mut situations {
        situation.length = LONGEST_OUTAGE * random.u32(1..=50) / 50;
        situation.loss = random.choice([Loss::Request, Loss::Reply]).unwrap();
    }
    situations
}

/// Returns all feasible combinations, with the longest outage.
fn combinations() -> Vec<Situation> {
    let mut all = Vec::new();
    for deployment in [OneServer, ThreeMasters, Sentinel, Cluster] {
        for (transport, distance) in [(Plain, Near), (Plain, Far), (Tls, Near), (Tls, Far)] {
            for outage in [Refused, Reset, Swallowed, SwallowedHandshake, Frozen, Replica] {
                for phase in [Connecting, Waiting, ReadingMark, Holding, SettingMark, Releasing] {
                    all.extend([Tool, Program].map(|caller| Situation {
                        deployment,
                        transport,
                        distance,
                        length: LONGEST_OUTAGE,
                        ..Situation::new(outage, phase, caller)
                    }));
                }
            }
        }
    }
    all.retain(Situation::is_feasible);
    all
}

fn pairs(situation: &Situation) -> Vec<String> {
    let values = situation.values();
    let mut pairs = Vec::new();
    for (index, first) in values.iter().enumerate() {
        pairs.extend(
            values[index + 1..]
                .iter()
                .map(|second| format!("{first} {second}")),
        );
    }
    pairs
}

#[test]
fn every_feasible_pair_of_values_is_covered() {
    let covered: HashSet<_> = pairwise_cover().iter().flat_map(pairs).collect();
    assert_eq!(covered, combinations().iter().flat_map(pairs).collect());
    // Lists of 4, 2, 2, 6, 6 and 2 values have 192 pairs. `Replica` goes with neither `Sentinel` nor `Cluster`.
    assert_eq!(covered.len(), 192 - 2);
}
