//! Holds the stop signals of a service back for a moment, and then finds out who else has got them.
//!
//! A signal does not say to whom else it was sent. But the reaper and two [idle processes](IdleProcess) block
//! all signals, so each signal stays pending in those that the sender has reached. The idle processes start
//! after the command, so a sender that has found them has also found the command. A second signal would merge
//! with the pending one, so new idle processes replace them after each stop.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::Instant;

use super::idle::IdleProcess;
use super::procfs::{Procfs, SignalSets};
use super::reaper::{self, Reaper};
use super::signals::ORDERLY_STOP;
use super::stop::{Audience, Witnesses};

/// How long a sender may take to list the processes of a service, and to signal them all.
pub(super) const SENDING_TIME: Duration = Duration::from_millis(100);

/// A stop signal that this process has received.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stop {
    pub(super) signal: Signal,
    pub(super) audience: Audience,
    /// The earliest time at which the sender may have listed the processes, counted from the boot.
    pub(super) listed_at: Duration,
}

impl Stop {
    /// Returns a stop that has just arrived, and is not known to have reached another process.
    pub(super) fn new(signal: Signal) -> Stop {
        Stop {
            signal,
            audience: Audience::Tool,
            listed_at: reaper::clock().saturating_sub(SENDING_TIME),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct HeldStops {
    /// The stops in the order of their arrival, each with the time at which it is due.
    held: Vec<(Stop, Instant)>,
    idle_child: Option<IdleProcess>,
    /// When each signal was first seen pending in a witness, by pid and signal number. A signal stays pending, so
    /// it tells of one stop only, after which its time is `None`.
    first_seen: BTreeMap<(i32, i32), Option<Duration>>,
}

impl HeldStops {
    /// Starts the idle processes, in place of any earlier ones. Without them, each stop counts as one for this
    /// process alone.
    pub(super) fn start_witnesses(&mut self, reaper: &Reaper) {
        if Procfs::detect() == Procfs::WithChildrenFiles {
            reaper.start_idle_child();
            self.idle_child = IdleProcess::start();
        }
    }

    /// Holds `signal` back. A duplicate counts once: `timeout` signals its child, and then its whole group.
    pub(super) fn hold(&mut self, signal: Signal) {
        if self.held.iter().all(|(stop, _)| stop.signal != signal) {
            let due = Instant::now() + SENDING_TIME;
            self.held.push((Stop::new(signal), due));
        }
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.held.first().map(|(_, due)| *due)
    }

    /// Returns the next stop whose time has come.
    pub(super) fn take_due(&mut self, reaper: &Reaper) -> Option<Stop> {
        self.next_due().filter(|due| *due <= Instant::now())?;
        let (stop, _) = self.held.remove(0);
        let pids = self.look_for(stop.signal, reaper);
        let audience = self.count_witnesses(stop, pids).audience();
        // The idle processes must still tell of the other stops that are held.
        if self.held.is_empty() {
            self.start_witnesses(reaper);
        }
        Some(Stop { audience, ..stop })
    }

    /// Notes the signals that have missed this process, so that they are not taken for part of a later stop.
    pub(super) fn note_stray_signals(&mut self, reaper: &Reaper) {
        for signal in ORDERLY_STOP {
            self.look_for(signal, reaper);
        }
    }

    /// Notes which witnesses have got `signal`. Returns their pids, in the order of [`Witnesses`].
    fn look_for(&mut self, signal: Signal, reaper: &Reaper) -> [Option<i32>; 3] {
        let Some(idle_child) = self.idle_child.as_ref().and_then(IdleProcess::pid) else {
            return [None; 3];
        };
        let reaper_pid = reaper.pid().cast_signed();
        let children = Procfs::WithChildrenFiles.children(&|| true);
        let idle_grandchild = children.of(reaper_pid, &|| true).pop();
        let pids = [Some(idle_child), Some(reaper_pid), idle_grandchild];
        self.first_seen.retain(|(pid, _), _| pids.contains(&Some(*pid)));
        for pid in pids.into_iter().flatten() {
            if SignalSets::of(pid).is_pending(signal) {
                let key = (pid, signal.as_raw());
                self.first_seen.entry(key).or_insert(Some(reaper::clock()));
            }
        }
        pids
    }

    fn count_witnesses(&mut self, stop: Stop, pids: [Option<i32>; 3]) -> Witnesses {
        let [idle_child, reaper, idle_grandchild] = pids.map(|pid| {
            let seen_at = pid.and_then(|pid| self.first_seen.get_mut(&(pid, stop.signal.as_raw()))?.take());
            seen_at.is_some_and(|time| time >= stop.listed_at)
        });
        // The reaper is never replaced. Once it has had the signal, its child must speak for it.
        let [_, reaper_pid, _] = pids;
        let has_reaper_had_signal =
            reaper_pid.is_some_and(|pid| self.first_seen.contains_key(&(pid, stop.signal.as_raw())));
        Witnesses {
            idle_child,
            reaper: reaper || (has_reaper_had_signal && idle_grandchild),
            idle_grandchild,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_signal_counts_once_and_only_for_a_stop_of_its_time() {
        let stop = Stop {
            listed_at: Duration::from_secs(10),
            ..Stop::new(Signal::TERM)
        };
        for (seen_at, expected) in [(9, Audience::Tool), (10, Audience::Everyone)] {
            let pids = [1, 2, 3];
            let seen = pids.map(|pid| ((pid, Signal::TERM.as_raw()), Some(Duration::from_secs(seen_at))));
            let mut stops = HeldStops {
                first_seen: seen.into(),
                ..HeldStops::default()
            };
            assert_eq!(stops.count_witnesses(stop, pids.map(Some)).audience(), expected);
            assert_eq!(
                stops.count_witnesses(stop, pids.map(Some)).audience(),
                Audience::Tool
            );
        }
    }

    #[test]
    fn a_duplicate_counts_once_and_does_not_delay_the_stop() {
        let mut stops = HeldStops::default();
        stops.hold(Signal::TERM);
        let due = stops.next_due();
        stops.hold(Signal::INT);
        stops.hold(Signal::TERM);
        let held = Vec::from_iter(stops.held.iter().map(|(stop, _)| stop.signal));
        assert_eq!((held, stops.next_due()), (vec![Signal::TERM, Signal::INT], due));
    }
}
