//! The workload of a client: tasks that acquire, hold, extend, release, drop and leak locks at random. `sets.rs` adds multi-locks,
//! and `changes.rs` membership changes.

mod changes;
mod sets;

use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use fastrand::Rng;
use quorlock::{AcquireError, Drift, ExtendError, Lease, LeaseHandle, LockRequest, LossReason, Redlock};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cold::busy::outside::{Message, Outside};
use crate::cold::busy::plan::{LONGEST_TTL, MAX_RESOURCES, Plan, Profile};
use crate::cold::busy::records::{End, Grant, Recorder};
use crate::cold::busy::store::{Write, WriteOutcome};
use crate::cold::process::ms;
use crate::node_model::table::name_in_cell_of;

/// In a calm run, nearly always longer than all other tasks together hold a lock.
const LONG: u64 = 20_000;
const PERMITS: usize = 2;

pub(crate) struct Workload {
    pub(crate) client: usize,
    pub(crate) outside: Arc<Outside>,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) plan: Arc<Plan>,
}

/// Names that have the same cell in the table of counters. They sort by their resource's number, as the leases of a multi-lock do.
static NAMES_IN_ONE_CELL: LazyLock<[String; MAX_RESOURCES]> = LazyLock::new(|| {
    std::array::from_fn(|resource| name_in_cell_of("resource", &format!("resource{resource}.")))
});

impl Workload {
    fn name(&self, resource: usize) -> String {
        if self.plan.shares_cell {
            NAMES_IN_ONE_CELL[resource].clone()
        } else if self.plan.has_long_lists {
            format!("resource{resource:02}")
        } else {
            format!("resource{resource}")
        }
    }

    /// Uses locks until the time of faults is over, then shuts down.
    pub(crate) async fn work(self: Arc<Self>, redlock: Redlock, mut rng: Rng) {
        let mut tasks = JoinSet::new();
        for _ in 0..self.plan.tasks[self.client] {
            let (this, redlock, mut rng) = (self.clone(), redlock.clone(), rng.fork());
            tasks.spawn(async move {
                while this.outside.now() < this.plan.until {
                    sleep(ms(rng.u64(0..300))).await;
                    match this.plan.has_sets {
                        true if this.plan.has_long_lists && rng.u8(..3) == 0 => {
                            this.read_beside_sets(&redlock, &mut rng).await
                        }
                        true => this.use_set(&redlock, &mut rng).await,
                        false => this.use_one(&redlock, &mut rng).await,
                    }
                }
            });
        }
        if self.client < self.plan.proposers {
            tasks.spawn(self.clone().change_nodes(rng.fork()));
        }
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended {
                self.violated(format!("a task of client {} has panicked: {error}", self.client));
            }
        }
        drop(tasks);
        self.shut_down(redlock).await;
    }

    /// After all faults, acquires every lock (I6).
    pub(crate) async fn finish(self: Arc<Self>, redlock: Redlock) {
        for resource in 0..self.plan.fenced.len() {
            let request = self
                .request(&redlock, resource, false)
                .ttl(ms(1_000))
                .within(ms(6_000));
            let began = self.outside.now();
            match request.fencing(self.plan.fenced[resource]).acquire().await {
                Ok(lease) => {
                    let grant = self.granted(&lease, resource, began);
                    self.ended(grant, End::Released);
                    let _ = lease.release().await;
                }
                // Waiting for the other locks, too, would take longer than a run may.
                Err(_) if self.may_need_operator() => {
                    self.recorder
                        .records()
                        .tally
                        .count("change: no locks without an operator");
                    break;
                }
                // A key outlives the run if its server's clock was put back.
                Err(_) if !self.plan.clocks_behave => self
                    .recorder
                    .records()
                    .tally
                    .count("held by a clock that was put back"),
                Err(error) => self.violated(format!(
                    "I6: client {} did not get {} after all faults: {error}",
                    self.client,
                    self.name(resource)
                )),
            }
        }
        // So the first client has met the change half way, and the others meet its end.
        if self.client == 0 && self.plan.proposers > 0 {
            self.end_change().await;
        }
        self.shut_down(redlock).await;
    }

    /// Shuts down, which must end in time (I5).
    async fn shut_down(&self, redlock: Redlock) {
        let began = self.outside.now();
        redlock.shutdown_within(Duration::MAX).await;
        let took = self.outside.now() - began;
        if took > LONGEST_TTL + 1_000 {
            self.violated(format!("I5: shutdown of client {} took {took} ms", self.client));
        }
        drop(redlock);
        self.outside.send(Message::Done);
    }

    fn request(&self, redlock: &Redlock, resource: usize, reads: bool) -> LockRequest {
        match self.plan.semaphores == Some(resource % 2) {
            true => redlock.semaphore(self.name(resource), PERMITS),
            false if reads => redlock.lock(self.name(resource)).shared(),
            false => redlock.lock(self.name(resource)),
        }
    }

    async fn use_one(self: &Arc<Self>, redlock: &Redlock, rng: &mut Rng) {
        let resource = rng.usize(..self.plan.fenced.len());
        let ttl = rng.u64(self.plan.ttl.0..=self.plan.ttl.1);
        let style = rng.u8(..10);
        let (watchdog, manual) = (style < 6, style < 8);
        let calm = self.plan.profile == Profile::Calm;
        let reads = self.plan.semaphores.is_some() && rng.u8(..3) > 0;
        let mut request = self
            .request(redlock, resource, reads)
            .ttl(ms(ttl))
            .fencing(self.plan.fenced[resource])
            .watchdog(watchdog);
        if self.plan.sets_retention[self.client] {
            request = request.counter_retention(self.plan.retention);
        }
        let is_capped = rng.u8(..6) == 0;
        if is_capped {
            request = request.max_hold(ms(rng.u64(ttl / 2..=ttl * 3)));
        }
        let began = self.outside.now();
        let limit = match rng.u8(..10) {
            0..3 => 0,
            3..9 => rng.u64(50..=3_000),
            _ if calm => LONG,
            _ => rng.u64(1_000..=4_000),
        };
        let acquiring = async {
            match limit {
                0 => request.try_acquire().await,
                limit => request.within(ms(limit)).acquire().await,
            }
        };
        let cancel_after = if rng.u8(..8) == 0 {
            rng.u64(0..=60)
        } else {
            LONG * 10
        };
        let outcome = {
            let mut acquiring = pin!(acquiring);
            tokio::select! {
                biased;
                outcome = &mut acquiring => Some(outcome),
                () = sleep(ms(cancel_after)) => None,
            }
        };
        match outcome {
            None => {
                let mut records = self.recorder.records();
                records.tally.count("acquires cancelled");
                records.cancelled.insert((self.client, self.outside.now()));
            }
            Some(Ok(lease)) => {
                let grant = self.granted(&lease, resource, began);
                self.hold(lease, grant, resource, watchdog, manual && !watchdog, rng)
                    .await;
                // With a shorter TTL, even a calm network may be too slow.
                if calm
                    && watchdog
                    && !is_capped
                    && ttl >= 500
                    && self.recorder.records().grants[grant].lost.is_some()
                {
                    self.violated(format!(
                        "I8: client {} lost grant {grant} without a fault",
                        self.client
                    ));
                }
            }
            Some(Err(error)) => self.refused(&error, limit),
        }
    }

    fn refused(&self, error: &AcquireError, limit: u64) {
        let mut records = self.recorder.records();
        records.tally.count(match error {
            AcquireError::Held { .. } => "contention: held",
            AcquireError::NoQuorum { .. } => "no quorum",
            AcquireError::TooLate { .. } => "granted too late",
            _ => "other errors",
        });
        // The holders before a waiter may together take longer than its limit.
        let is_in_use = |grant: &Grant| grant.ended.is_none() && grant.lost.is_none();
        let others_work = matches!(error, AcquireError::Held { .. }) && records.grants.iter().any(is_in_use);
        if self.plan.profile == Profile::Calm && limit == LONG && !others_work {
            records.violated(format!(
                "I6: client {} did not get the lock in {LONG} ms: {error}",
                self.client
            ));
        }
    }

    fn granted(&self, lease: &LeaseHandle, resource: usize, began: u64) -> usize {
        assert!(lease.permit().is_none_or(|number| number < PERMITS));
        let drift = Drift::default().over(lease.ttl());
        let mut records = self.recorder.records();
        records.tally.count("grants");
        let now = self.outside.now();
        records.grants.push(Grant {
            client: self.client,
            owner: lease.owner(),
            resource,
            token: lease.read_token().map(|token| token.get()),
            is_reader: lease.is_shared(),
            permit: lease.permit(),
            began,
            returned: now,
            validity_micros: lease.ttl().saturating_sub(drift).as_micros() as i64,
            deadline: self.outside.moment(lease.deadline()),
            lowered: false,
            ended: None,
            lost: None,
        });
        let grant = records.grants.len() - 1;
        drop(records);
        self.outside.keep(grant, lease.clone());
        grant
    }

    /// Lets the check of the deadline allow for a longer TTL. To be called before the request for that TTL.
    fn allow_for_ttl(&self, grant: usize, ttl: Duration) {
        let validity = ttl - Drift::default().over(ttl);
        self.recorder.records().grants[grant].validity_micros = validity.as_micros() as i64;
    }

    /// Records the end of a lease. To be called before the end.
    fn ended(&self, grant: usize, end: End) {
        let now = self.outside.now();
        let deadline = self.outside.moment(self.outside.let_go(grant).deadline());
        let grant = &mut self.recorder.records().grants[grant];
        grant.see(deadline);
        grant.ended = Some((now, end));
    }

    fn watch(&self, lease: &LeaseHandle, grant: usize) -> tokio::task::JoinHandle<()> {
        let (lease, outside, recorder) = (lease.clone(), self.outside.clone(), self.recorder.clone());
        tokio::spawn(async move {
            let lost = lease.lost().await;
            let mut records = recorder.records();
            let clock = matches!(lost.reason, LossReason::ClockPutForward { .. });
            records.grants[grant].lost = Some((outside.now(), clock));
            records.tally.count(match lost.reason {
                LossReason::Expired { .. } => "lost: expired",
                LossReason::Gone(_) => "lost: gone",
                LossReason::MaxHold => "lost: max_hold",
                LossReason::Suspended { .. } => "lost: suspended",
                LossReason::ClockPutForward { .. } => "lost: clock put forward",
                _ => "lost: otherwise",
            });
        })
    }

    async fn hold(
        self: &Arc<Self>,
        lease: Lease,
        grant: usize,
        resource: usize,
        watchdog: bool,
        manual: bool,
        rng: &mut Rng,
    ) {
        let watch = self.watch(&lease, grant);
        let ttl = lease.ttl().as_millis() as u64;
        let until = self.outside.now() + rng.u64(0..=if watchdog || manual { ttl * 2 } else { ttl * 5 / 4 });
        // Some holders check the lease before they write, which alone is not safe.
        let checks_lease = rng.bool();
        loop {
            if let Some(token) = lease.fencing_token()
                && (!checks_lease || lease.is_held())
            {
                let write = Write {
                    resource,
                    grant,
                    token: token.get(),
                };
                let written = self.outside.write(write);
                if rng.bool() && written.await == Ok(WriteOutcome::Stale) {
                    break;
                }
            }
            let now = self.outside.now();
            if now >= until || (checks_lease && !lease.is_held()) {
                break;
            }
            sleep(ms(rng.u64(1..=ttl / 3).min(until - now))).await;
            if manual && lease.remaining() < ms(ttl / 2) {
                // Some holders lengthen their leases (E9).
                let wanted = if grant.is_multiple_of(3) {
                    self.plan.ttl.1
                } else {
                    ttl
                };
                let extended = if wanted > ttl {
                    self.allow_for_ttl(grant, ms(wanted));
                    lease.extend_with_ttl(ms(wanted)).await
                } else {
                    lease.extend().await
                };
                match extended {
                    Ok(_) => self.recorder.records().tally.count("extended by hand"),
                    Err(ExtendError::NoQuorum { .. }) => self.recorder.records().tally.count("not extended"),
                    Err(_) => break,
                }
            }
        }
        match rng.u8(..10) {
            0..6 => {
                self.ended(grant, End::Released);
                let outcome = lease.release().await;
                self.recorder.records().tally.count(match outcome {
                    quorlock::ReleaseOutcome::Released => "released",
                    quorlock::ReleaseOutcome::AlreadyGone => "already gone",
                    _ => "release uncertain",
                });
            }
            6 | 7 if !watchdog && lease.is_held() => {
                watch.abort();
                let _ = watch.await;
                self.ended(grant, End::Forgotten);
                let mut records = self.recorder.records();
                records.tally.count("forgotten");
                records.leaky.insert(self.client);
                drop(records);
                std::mem::forget(lease);
                return;
            }
            8 => {
                // Without a watchdog, until the lease is lost.
                if !watchdog {
                    lease.lost().await;
                }
                self.ended(grant, End::Dropped);
                drop(lease);
            }
            _ => {
                self.ended(grant, End::Dropped);
                drop(lease);
            }
        }
        watch.abort();
        let _ = watch.await;
    }

    fn violated(&self, what: String) {
        self.recorder.records().violated(what);
    }
}
