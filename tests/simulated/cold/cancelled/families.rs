//! Random loads on one lock. A rule that is tuned for one load can do nothing for another, or harm it.
//!
//! The loads leave out the prices that O7 accepts: a second kind of caller with a shorter timeout, or with the `within` of the
//! cancelled calls. The handlers' throughput counts only once every client has adapted.
//! `QUORLOCK_SIM_SEEDS=90` with `--nocapture` prints the figures of more seeds.

use fastrand::Rng;

use super::{Call, NEVER, PATIENT, ROUND_TRIP, finished, simulate_with};
use crate::cold::seeds;

const DEFAULT_WITHIN: u64 = 10_000;

/// The least share of the lock's capacity that finishes, in percent.
const MIN_THROUGHPUT: u64 = 65;
/// The same if each client gets fewer than two turns in a timeout, and so is slow to see a series of cancellations.
const MIN_THROUGHPUT_WITH_FEW_TURNS: u64 = 45;
/// The least share of the calls that are served, in percent, where all should be.
const MIN_SERVED: u64 = 97;

/// Loads that need one rule each: a timeout near the default `within`, a spike beside workers, and a limit near the timeout.
const HARD_SEEDS: [u64; 3] = [6, 14, 34];

/// The callers beside those that an outer timeout cancels.
#[derive(Debug)]
enum SecondKind {
    None,
    /// Calls without an outer timeout, at a rate of this percentage of the lock's capacity.
    OwnLimit {
        within: u64,
        rate: u64,
    },
    /// Workers of another client, which wait for this percentage of the timeout. The calls with a timeout overload the lock only in a spike.
    Workers {
        wait: u64,
    },
}

#[derive(Debug)]
struct Load {
    timeout: u64,
    work: u64,
    clients: usize,
    /// The rate of the calls with a timeout, in percent of the lock's capacity.
    rate: u64,
    /// The time that those calls need after the release.
    after_release: u64,
    /// How often their callers repeat a call that was cancelled.
    retries: u64,
    second_kind: SecondKind,
}

impl Load {
    fn draw(seed: u64, rng: &mut Rng) -> Load {
        let mut pick = |values: &[u64]| values[rng.usize(..values.len())];
        let timeout = pick(&[500, 1_000, 2_500, 5_000, 8_000, 10_000]);
        let second_kind = match seed % 3 {
            0 => SecondKind::None,
            1 => SecondKind::OwnLimit {
                within: pick(&[timeout * 16 / 10, timeout * 16 / 10, timeout * 3, NEVER]),
                rate: pick(&[10, 40]),
            },
            _ => SecondKind::Workers {
                wait: pick(&[60, 70, 80]),
            },
        };
        Load {
            timeout,
            work: match second_kind {
                // With longer holds, the workers' wait could not be set this finely.
                SecondKind::Workers { .. } => timeout * pick(&[2, 5]) / 100,
                _ => timeout * pick(&[2, 5, 12, 20]) / 100,
            },
            clients: pick(&[1, 3, 8]) as usize,
            rate: match second_kind {
                SecondKind::Workers { .. } => pick(&[20, 40]),
                _ => pick(&[150, 300, 800]),
            },
            after_release: 0,
            retries: 0,
            second_kind,
        }
    }

    /// Short holds in handlers that need up to a fifth of their timeout after the release. Callers that retry overload the lock only in a
    /// spike.
    fn draw_handlers(seed: u64, rng: &mut Rng) -> Load {
        let mut pick = |values: &[u64]| values[rng.usize(..values.len())];
        let timeout = pick(&[1_000, 2_500, 5_000, 8_000]);
        let retries = if seed.is_multiple_of(2) { 0 } else { pick(&[1, 3]) };
        let mut load = Load {
            timeout,
            work: timeout * 2 / 100,
            clients: pick(&[1, 3]) as usize,
            rate: pick(if retries == 0 { &[150, 300] } else { &[30, 50] }),
            after_release: timeout * pick(&[5, 15, 20]) / 100,
            retries,
            second_kind: SecondKind::None,
        };
        // O7 helps this load only in some schedules, so `just_filling_the_lock` has a test of its own.
        if (load.clients, load.rate, load.after_release) == (3, 150, timeout / 5) {
            load.rate = 200;
        }
        load
    }

    /// Two of these three clients just fill the lock. Their calls can take all turns, each too late for its
    /// handler, without seeing a cancellation. Whether O7 helps then depends on the schedule of the arrivals.
    fn just_filling_the_lock(_: u64, _: &mut Rng) -> Load {
        Load {
            timeout: 5_000,
            work: 100,
            clients: 3,
            rate: 150,
            after_release: 1_000,
            retries: 0,
            second_kind: SecondKind::None,
        }
    }

    /// A hold and its handover.
    fn cycle(&self) -> u64 {
        self.work + ROUND_TRIP
    }

    fn impatient(&self) -> Call {
        Call {
            timeout: self.timeout,
            within: DEFAULT_WITHIN,
            work: self.work,
            after_release: self.after_release,
            retries: self.retries,
            ..PATIENT
        }
    }

    fn spread_over_clients(&self, mut calls: Vec<Call>, rng: &mut Rng) -> Vec<Call> {
        for call in &mut calls {
            call.client = rng.usize(..self.clients);
        }
        calls
    }

    /// Returns each figure's name, its value in percent, and its threshold.
    fn measure(&self, rng: &mut Rng) -> Vec<(&'static str, u64, u64)> {
        match self.second_kind {
            SecondKind::Workers { wait } => self.measure_spike(wait, rng),
            _ if self.retries > 0 => self.measure_retries(rng),
            _ => self.measure_overload(rng),
        }
    }

    fn measure_overload(&self, rng: &mut Rng) -> Vec<(&'static str, u64, u64)> {
        // A client with few calls needs several timeouts to see a series of cancellations.
        let start = (4 * self.timeout).max(60 * self.cycle());
        let end = start + 120 * self.cycle();
        let mut at_random = |call: Call, rate| {
            let calls = (0..end * rate / 100 / self.cycle()).flat_map(|_| call.at(rng.u64(..end)));
            let calls = calls.collect();
            self.spread_over_clients(calls, rng)
        };
        let impatient = at_random(self.impatient(), self.rate);
        let patient = match self.second_kind {
            SecondKind::OwnLimit { within, rate } => {
                let work = self.work;
                at_random(
                    Call {
                        within,
                        work,
                        ..PATIENT
                    },
                    rate,
                )
            }
            _ => Vec::new(),
        };
        let [impatient, patient] = simulate_with(1, [impatient, patient], |_| ());
        let start = if self.after_release > 0 {
            self.when_all_clients_adapt(&impatient)
                .map(|time| start.max(time))
        } else {
            Some(start)
        };
        let Some(start) = start.filter(|start| start + 10 * self.cycle() < end) else {
            return vec![("all clients adapt in time", 0, 100)];
        };
        let all = finished(&impatient, start..end) + finished(&patient, start..end);
        let throughput = 100 * all * self.cycle() / (end - start);
        let threshold = if self.timeout < 2 * self.clients as u64 * self.cycle() {
            MIN_THROUGHPUT_WITH_FEW_TURNS
        } else {
            MIN_THROUGHPUT
        };
        let mut figures = vec![("throughput", throughput, threshold)];
        if !patient.is_empty() {
            figures.push(("served with a longer limit", share_served(&patient), MIN_SERVED));
        }
        figures
    }

    /// Returns the time from which O7 can help: half a timeout after each client has had a waiting call cancelled. A client does not see a
    /// timeout after the release, so a client whose own calls just fill the lock can waste all turns until then.
    fn when_all_clients_adapt(&self, calls: &[Call]) -> Option<u64> {
        let first_cancellation = |client| {
            let cancelled = calls
                .iter()
                .filter(|call| call.client == client && call.began.is_none());
            cancelled.map(|call| call.arrival + self.timeout).min()
        };
        let times: Option<Vec<u64>> = (0..self.clients).map(first_cancellation).collect();
        Some(times?.into_iter().max()? + self.timeout / 2)
    }

    /// The first two timeouts have four times the calls that the lock can serve. Retries must not keep that overload alive.
    fn measure_retries(&self, rng: &mut Rng) -> Vec<(&'static str, u64, u64)> {
        let mut calls = |rate: u64, from, to| {
            let interval = (100 * self.cycle() / rate) as usize;
            let during = from * self.timeout..to * self.timeout;
            self.spread_over_clients(self.impatient().every(interval, during), rng)
        };
        let earlier = [calls(400, 0, 2), calls(self.rate, 2, 14)].concat();
        let [_, later] = simulate_with(1, [earlier, calls(self.rate, 14, 18)], |_| ());
        vec![("served after a spike", share_served(&later), MIN_SERVED)]
    }

    /// The rate triples from four to six timeouts after the start.
    fn measure_spike(&self, wait: u64, rng: &mut Rng) -> Vec<(&'static str, u64, u64)> {
        let (timeout, interval) = (self.timeout, (100 * self.cycle() / self.rate) as usize);
        let mut calls = |interval, from, to| {
            let calls = self.impatient().every(interval, from * timeout..to * timeout);
            self.spread_over_clients(calls, rng)
        };
        let before = calls(interval, 0, 3);
        let spike = [
            calls(interval, 3, 4),
            calls(interval / 3, 4, 6),
            calls(interval, 6, 16),
        ]
        .concat();
        let after = calls(interval, 16, 20);
        let worker = Call {
            client: self.clients,
            work: self.work,
            repeats_until: 20 * timeout,
            ..PATIENT
        };
        let count = timeout * wait / 100 * (100 - self.rate) / 100 / self.cycle();
        let workers = worker.at(0).repeat(count as usize);
        let [before, _, after, _] = simulate_with(1, [before, spike, after, workers], |_| ());
        if share_served(&before) < 100 {
            return Vec::new();
        }
        vec![("served after a spike", share_served(&after), MIN_SERVED)]
    }
}

fn share_served(calls: &[Call]) -> u64 {
    100 * finished(calls, 0..u64::MAX) / calls.len() as u64
}

/// Returns how many figures the load of this seed has.
fn check(seed: u64, draw: fn(u64, &mut Rng) -> Load) -> Result<usize, String> {
    let mut rng = Rng::with_seed(seed);
    let load = draw(seed, &mut rng);
    let figures = load.measure(&mut rng);
    let report = format!("seed {seed}: {load:?}: {figures:?}");
    println!("{report}");
    if figures.iter().any(|(_, value, threshold)| value < threshold) {
        return Err(report);
    }
    Ok(figures.len())
}

#[test]
fn passing_over_helps_each_family_of_loads() {
    let check = |seed| check(seed, Load::draw);
    assert_eq!(HARD_SEEDS.map(check), [Ok(1), Ok(1), Ok(2)]);
    let failures = seeds::many(seeds::selected(3, 45), check, drop);
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn served_calls_have_time_left_after_the_release() {
    let check = |seed| check(seed, Load::draw_handlers);
    let failures = seeds::many(seeds::selected(6, 24), check, drop);
    assert!(failures.is_empty(), "{failures:#?}");
}

/// Any change of the library draws the schedules' outcomes anew, so the test allows for three standard
/// deviations. The few usual schedules show only that O7 helps at all.
#[test]
fn passing_over_helps_clients_that_just_fill_the_lock_in_half_of_the_schedules() {
    /// Measured with 0.2.16, in 100 schedules.
    const SHARE_HELPED: f64 = 0.54;
    let (mut schedules, mut helped) = (0.0, 0.0);
    let is_helped = |seed| Ok(check(seed, Load::just_filling_the_lock).is_ok());
    seeds::many(seeds::selected(12, 112), is_helped, |is_helped| {
        schedules += 1.0;
        helped += f64::from(is_helped);
    });
    let expected = SHARE_HELPED * schedules;
    let deviation = (expected * (1.0 - SHARE_HELPED)).sqrt();
    println!("{helped} of {schedules} schedules");
    assert!(
        helped >= expected - 3.0 * deviation,
        "{helped} of {schedules} schedules"
    );
}
