//! Tasks that lock random, overlapping sets of resources.

use std::collections::BTreeSet;

use fastrand::Rng;
use quorlock::{LeaseHandle, Redlock};
use tokio::time::{sleep, timeout};

use super::{LONG, Workload, ms};
use crate::cold::busy::plan::Profile;
use crate::cold::busy::records::End;

/// The longest hold of a calm run, and the same with its hand-over, in milliseconds.
const HOLD: u64 = 100;
const TURN: u64 = 250;

impl Workload {
    pub(super) async fn use_set(&self, redlock: &Redlock, rng: &mut Rng) {
        let resources = self.choose_set(rng);
        let calm = self.plan.profile == Profile::Calm;
        let tasks: usize = self.plan.tasks.iter().sum();
        let bound = ((resources.len() + 1) * tasks) as u64 * TURN;
        // In a calm run, each node answers within its request timeout.
        let ttl = self.plan.ttl.0.max(if calm { 500 } else { 0 });
        let names = resources.iter().map(|resource| self.name(*resource));
        let is_scoped = rng.u8(..4) == 0;
        let request = if is_scoped {
            redlock.scope().lock_all(names)
        } else {
            redlock.lock_all(names)
        };
        let mut request = request
            .ttl(ms(ttl))
            .fencing(self.plan.fenced[0])
            .watchdog(rng.bool());
        if self.plan.sets_retention[self.client] {
            request = request.counter_retention(self.plan.retention);
        }
        if rng.u8(..6) == 0 {
            request = request.max_hold(ms(rng.u64(ttl / 2..=ttl * 3)));
        }
        let limit = if calm { bound } else { rng.u64(0..=4_000) };
        // A cancellation seldom meets a run, which lasts for one round trip.
        let cancels_one_in = if self.plan.has_long_lists { 2 } else { 8 };
        let cancel_after = if rng.u8(..cancels_one_in) == 0 {
            rng.u64(0..=600)
        } else {
            LONG * 10
        };
        let began = self.outside.now();
        let set = match timeout(ms(cancel_after), request.clone().within(ms(limit)).acquire()).await {
            Ok(Ok(set)) => set,
            Ok(Err(error)) if calm => {
                return self.violated(format!("I7: no {resources:?} in {bound} ms: {error}"));
            }
            Ok(Err(error)) => return self.refused(&error, limit),
            Err(_) => return self.recorder.records().tally.count("acquires cancelled"),
        };
        self.count_mode(set.leases());
        let leases = set.leases().iter().zip(resources);
        let grants: Vec<usize> = leases
            .map(|(lease, resource)| self.granted(lease, resource, began))
            .collect();
        let watches: Vec<_> = set
            .leases()
            .iter()
            .zip(&grants)
            .map(|(lease, grant)| self.watch(lease, *grant))
            .collect();
        let longest = if calm || rng.bool() { HOLD } else { ttl * 2 };
        let hold = ms(rng.u64(0..=longest));
        sleep(hold / 2).await;
        if is_scoped && set.is_held() {
            let longer = ms(self.plan.ttl.1.max(ttl));
            for grant in &grants {
                self.allow_for_ttl(*grant, longer);
            }
            if request
                .ttl(longer)
                .watchdog(rng.bool())
                .try_acquire()
                .await
                .is_ok()
            {
                self.recorder.records().tally.count("set: nested");
            }
        }
        sleep(hold / 2).await;
        grants
            .into_iter()
            .for_each(|grant| self.ended(grant, End::Released));
        match rng.bool() {
            true => drop(set.release().await),
            false => drop(set),
        }
        for watch in watches {
            watch.abort();
            let _ = watch.await;
        }
    }

    fn choose_set(&self, rng: &mut Rng) -> BTreeSet<usize> {
        let resources = self.plan.fenced.len();
        if self.plan.has_long_lists && rng.u8(..4) > 0 {
            let count = rng.usize(9..=40);
            return rng.choose_multiple(0..resources, count).into_iter().collect();
        }
        (0..rng.u8(1..=4)).map(|_| rng.usize(..resources)).collect()
    }

    /// Holds one resource as a reader, and no longer than a set is held, so that the bound of I7 applies.
    pub(super) async fn read_beside_sets(&self, redlock: &Redlock, rng: &mut Rng) {
        let resource = rng.usize(..self.plan.fenced.len());
        let (limit, began) = (rng.u64(0..=2_000), self.outside.now());
        let mut request = self
            .request(redlock, resource, true)
            .ttl(ms(self.plan.ttl.1))
            .fencing(self.plan.fenced[resource]);
        if self.plan.sets_retention[self.client] {
            request = request.counter_retention(self.plan.retention);
        }
        let lease = match request.within(ms(limit)).await {
            Ok(lease) => lease,
            Err(error) => return self.refused(&error, limit),
        };
        let grant = self.granted(&lease, resource, began);
        self.recorder.records().tally.count("set: reader beside it");
        let watch = self.watch(&lease, grant);
        sleep(ms(rng.u64(0..=HOLD))).await;
        self.ended(grant, End::Released);
        drop(lease);
        watch.abort();
        let _ = watch.await;
    }

    fn count_mode(&self, leases: &[LeaseHandle]) {
        let attempts: BTreeSet<_> = leases.iter().map(LeaseHandle::owner).collect();
        self.recorder
            .records()
            .tally
            .count(match (leases.len(), attempts.len()) {
                (1, _) => "set: of one",
                (_, 1) => "set: acquired together",
                (_, 2) => "set: acquired in two steps",
                _ => "set: acquired one by one",
            });
    }
}
