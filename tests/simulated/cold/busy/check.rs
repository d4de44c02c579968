//! Checks the invariants of a run, in true time:
//!
//! * I1: leases on one resource never overlap, unless both are readers, or they have different permits.
//! * I2: a later lease has a larger token, and no two that exclude each other have the same.
//! * I3: the store accepts no write of a lease after one of a later lease.
//! * I4: no lease is held beyond its deadline, and its loss is reported by then.
//! * I5: a shutdown ends in time, and leaves neither keys nor tasks.
//! * I6: after all faults, every lock can be acquired.
//! * I7: without faults, a multi-lock is acquired within a bound (`workload/sets.rs`).
//! * I8: each version of the node set has one content, and each membership change can be finished or undone. Without faults, a
//!   change ends no lease (`views.rs`, `workload/changes.rs`).

use std::collections::BTreeMap;

use crate::cold::busy::plan::Plan;
use crate::cold::busy::records::{End, Grant, Pause, Records};
use crate::cold::busy::store::{Write, WriteOutcome};

/// How late timers may be, in microseconds.
const TIMERS: i64 = 2_000;
/// How much later a loss may be reported after a suspension.
const CHECK_INTERVAL: i64 = 100_000;

/// Checks the writes that the store accepts (I3).
#[derive(Debug, Default)]
pub(crate) struct Accepted {
    /// For each resource, the lease with an accepted write whose acquire began last: the start time, and the index of the grant.
    youngest: BTreeMap<usize, (u64, usize)>,
}

impl Accepted {
    pub(crate) fn check(&mut self, records: &mut Records, write: Write, written: WriteOutcome) {
        if written == WriteOutcome::Stale {
            records.tally.count("stale write refused by the store");
            return;
        }
        records.tally.count("I3 checked");
        let (began, returned) = (
            records.grants[write.grant].began,
            records.grants[write.grant].returned,
        );
        let youngest = self
            .youngest
            .entry(write.resource)
            .or_insert((began, write.grant));
        if returned < youngest.0 {
            let (older, newer) = (&records.grants[write.grant], &records.grants[youngest.1]);
            let what = format!("I3: the store accepted a write by {older:?} after one by {newer:?}");
            records.violated(what);
        } else if began > youngest.0 {
            *youngest = (began, write.grant);
        }
    }
}

impl Grant {
    /// Returns the time until which the holder could consider the lease valid, in microseconds.
    fn end(&self) -> i64 {
        let announced = [self.ended.map(|(at, _)| at), self.lost.map(|(at, _)| at)];
        announced
            .into_iter()
            .flatten()
            .map(|at| at as i64 * 1_000)
            .fold(self.deadline, i64::min)
    }
}

pub(crate) fn history(records: &mut Records, plan: &Plan, pauses: &[Vec<Pause>]) {
    for resource in 0..plan.fenced.len() {
        let mut grants: Vec<Grant> = records
            .grants
            .iter()
            .filter(|grant| grant.resource == resource)
            .cloned()
            .collect();
        grants.sort_by_key(|grant| grant.returned);
        exclusion(records, plan, &grants);
        takeovers(records, &grants);
        counter_handovers(records, plan, &grants);
        if plan.counters_keep_order && !records.change_is_forgotten {
            order(records, grants);
        }
    }
    let grants = records.grants.clone();
    cell_sharing(records, plan, &grants);
    for grant in &grants {
        announcement(records, grant, plan, &pauses[grant.client]);
    }
}

/// Checks that leases do not overlap (I1).
fn exclusion(records: &mut Records, plan: &Plan, grants: &[Grant]) {
    let excludes = plan.excludes() && !records.change_is_forgotten;
    let mut held: Vec<&Grant> = Vec::new();
    for grant in grants {
        held.retain(|before| (grant.returned as i64 * 1_000) < before.end());
        match held.iter().find(|before| before.excludes(grant)) {
            Some(before) if excludes => records.violated(format!("I1: {grant:?} overlaps with {before:?}")),
            Some(_) => records.tally.count("overlap, where allowed"),
            None if held.is_empty() => {}
            None if grant.is_reader => records.tally.count("readers together"),
            None => records.tally.count("permits together"),
        }
        if excludes {
            records.tally.count("I1 checked");
        }
        held.push(grant);
    }
}

fn takeovers(records: &mut Records, grants: &[Grant]) {
    for pair in grants.windows(2) {
        if pair[0].lost.is_some() || matches!(pair[0].ended, Some((_, End::Forgotten))) {
            records.tally.count("takeover after a loss");
        }
    }
}

/// Counts the successive tokens of a resource of which one was counted in the cell, and the other in the counter key (F7).
fn counter_handovers(records: &mut Records, plan: &Plan, grants: &[Grant]) {
    for pair in grants.windows(2) {
        if pair[0].token.is_some()
            && plan.sets_retention[pair[0].client] != plan.sets_retention[pair[1].client]
        {
            records.tally.count("counter: passed between cell and key");
        }
    }
}

/// Counts the grants that moved a cell while the previous lease, on another resource, still had its token from that cell (F1).
fn cell_sharing(records: &mut Records, plan: &Plan, grants: &[Grant]) {
    for pair in grants.windows(2) {
        let use_cell = pair
            .iter()
            .all(|grant| grant.token.is_some() && !plan.sets_retention[grant.client]);
        let overlap = (pair[1].returned as i64 * 1_000) < pair[0].end();
        if plan.shares_cell && use_cell && overlap && pair[0].resource != pair[1].resource {
            records.tally.count("cell: used by two resources at once");
        }
    }
}

/// Checks the order of tokens (I2).
fn order(records: &mut Records, mut grants: Vec<Grant>) {
    grants.retain(|grant| grant.token.is_some());
    let by_return = grants.clone();
    grants.sort_by_key(|grant| grant.began);
    let mut earlier = by_return.iter().peekable();
    let mut largest: Option<&Grant> = None;
    for grant in &grants {
        while let Some(before) = earlier.next_if(|before| before.returned < grant.began) {
            if largest.is_none_or(|largest| largest.token < before.token) {
                largest = Some(before);
            }
        }
        records.tally.count("I2 checked");
        if let Some(before) = largest.filter(|before| before.token >= grant.token) {
            records.violated(format!("I2: {grant:?} came after {before:?}"));
        }
    }
    grants.sort_by_key(|grant| grant.token);
    for (at, one) in grants.iter().enumerate() {
        let mut equal = grants[at + 1..]
            .iter()
            .take_while(|other| other.token == one.token);
        if let Some(other) = equal.find(|other| other.excludes(one)) {
            records.violated(format!("I2: the same token for {one:?} and {other:?}"));
        }
    }
}

/// Checks when the end of a lease was reported (I4).
fn announcement(records: &mut Records, grant: &Grant, plan: &Plan, pauses: &[Pause]) {
    if grant.lowered || matches!(grant.lost, Some((_, true))) {
        // A server's clock jumped forward, so the deadline may have passed before any reply revealed the jump.
        if plan.clocks_behave {
            records.violated(format!(
                "no clock was put forward, but the deadline of {grant:?} became earlier"
            ));
        }
        return;
    }
    let ended = grant.ended.map(|(at, _)| at);
    let Some(told) = grant.lost.map(|(at, _)| at).into_iter().chain(ended).min() else {
        return records.violated(format!("I4: the end of {grant:?} was not reported"));
    };
    let told = told as i64 * 1_000;
    let mut late = told - grant.deadline;
    for pause in pauses {
        let (from, to) = (pause.from as i64 * 1_000, pause.to as i64 * 1_000);
        late -= (told.min(to) - from.max(grant.deadline)).max(0);
        if pause.suspended && to <= told && to + CHECK_INTERVAL >= grant.deadline {
            late -= CHECK_INTERVAL;
        }
    }
    if late > TIMERS && !matches!(grant.ended, Some((_, End::Forgotten))) {
        records.violated(format!(
            "I4: the end of {grant:?} was reported {late} us too late, pauses {pauses:?}"
        ));
    }
}
