//! Decides whether a promoted server continues the incarnation of the old master, so that no restart guard is needed (G10 to G13).
//!
//! A demoted master asks its successor to continue from its own offset. That succeeds only if the successor has every byte that the old
//! master ever wrote, and `INFO` of the two servers then shows it.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::incarnation::{ClockLead, IncarnationId, Process, Record};
use super::restart_guard::after;

/// The format version at the start of the stored master record.
const FORMAT: &str = "1";
const NO_EPOCH: &str = "-";
/// The fixed part of a lease's drift allowance covers this lead of the new master's clock, in microseconds (A5).
pub(crate) const HARMLESS_LEAD: i64 = 2_000;
/// A larger lead would delay each grant by too much of its timeout, in microseconds.
const MAX_LEAD: i64 = 100_000;

/// States that a process was the master of an incarnation, under a replication ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MasterRecord {
    pub(crate) incarnation: IncarnationId,
    pub(crate) run_id: Arc<str>,
    pub(crate) replication_id: Arc<str>,
    /// `cluster_current_epoch` at that time. `None` for a Sentinel group, and if the user may not read it.
    pub(crate) cluster_epoch: Option<u64>,
}

/// What a server's `INFO` says about its replication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replication {
    pub(crate) run_id: Arc<str>,
    pub(crate) role: Role,
    /// `master_replid`: the history that the server writes or follows.
    pub(crate) id: Arc<str>,
    /// `master_replid2` and `second_repl_offset`: the history that this one continues, and from where.
    pub(crate) continues: Option<(Arc<str>, i64)>,
    /// How much of the history the server has applied.
    pub(crate) offset: i64,
    /// Also `true` if the server does not say.
    pub(crate) has_evicted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Master,
    ReadOnlyReplica,
    WritableReplica,
}

/// Why a failover may have lost a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProofFailure {
    OldMasterMissing,
    OldMasterWritable,
    OtherHistory,
    OldMasterBehind,
    Evicted,
    ClockAhead,
}

impl fmt::Display for ProofFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ProofFailure::OldMasterMissing => "the old master has restarted, or cannot be reached",
            ProofFailure::OldMasterWritable => "the old master still accepts writes",
            ProofFailure::OtherHistory => "the old master has not continued its replication from the new one",
            ProofFailure::OldMasterBehind => "the old master's replication lags",
            ProofFailure::Evicted => "one of the two servers has evicted keys",
            ProofFailure::ClockAhead => {
                "the new master's clock may be more than 100 ms ahead of the old one's"
            }
        })
    }
}

impl MasterRecord {
    /// Returns whether `process` took over directly from the master that `record` names, so that a proof is worth trying (G10).
    pub(crate) fn is_succeeded_by(&self, process: &Process, record: &Record) -> bool {
        let old = record.process();
        let is_of_record = self.incarnation == record.id && self.run_id == old.run_id;
        is_of_record
            && record.unproven_since().is_none()
            && process.run_id != old.run_id
            && process.former_master.as_ref() == Some(&self.replication_id)
            && process.epoch == old.epoch.map(|epoch| epoch.saturating_add(1))
    }

    /// Returns whether a cluster's epochs leave no room for another master of this shard, before the one with `own_epoch`. `others` are
    /// the epochs of the other shards' masters (G10).
    pub(crate) fn accounts_for_epochs(&self, own_epoch: u64, others: &[u64]) -> bool {
        self.cluster_epoch.is_some_and(|stored| {
            stored <= own_epoch && (stored.saturating_add(1)..own_epoch).all(|epoch| others.contains(&epoch))
        })
    }

    /// Checks that `new` has all that `old` ever wrote, and that `old` votes no more (G11). Read `new` after the incarnation record was
    /// marked as unproven, and `old` after `new`.
    pub(crate) fn prove(&self, old: &Replication, new: &Replication) -> Result<(), ProofFailure> {
        let continues_ours = matches!(&new.continues, Some((id, _)) if *id == self.replication_id);
        if old.run_id != self.run_id {
            Err(ProofFailure::OldMasterMissing)
        } else if old.role != Role::ReadOnlyReplica {
            Err(ProofFailure::OldMasterWritable)
        } else if new.role != Role::Master
            || !continues_ours
            || old.id != new.id
            || old.continues != new.continues
        {
            Err(ProofFailure::OtherHistory)
        } else if old.has_evicted || new.has_evicted {
            Err(ProofFailure::Evicted)
        } else if old.offset < new.offset {
            Err(ProofFailure::OldMasterBehind)
        } else {
            Ok(())
        }
    }
}

/// Returns by how much clients must delay the new master's grants (G13). `measured` is an upper bound of its clock's lead over the old
/// master's, and `now` its time, both in microseconds. `earlier` is the delay from the previous failover.
pub(crate) fn clock_lead(
    measured: i64,
    earlier: Option<ClockLead>,
    now: i64,
    guard_time: Duration,
) -> Result<Option<ClockLead>, ProofFailure> {
    let own = if measured > HARMLESS_LEAD { measured } else { 0 };
    // The keys of the master before the old one may still exist.
    let inherited = earlier.filter(|earlier| now.saturating_sub(own) < earlier.until);
    match own.saturating_add(inherited.map_or(0, |earlier| earlier.micros)) {
        0 => Ok(None),
        micros @ 1..=MAX_LEAD => Ok(Some(ClockLead {
            micros,
            until: after(now, guard_time),
        })),
        _ => Err(ProofFailure::ClockAhead),
    }
}

impl fmt::Display for MasterRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let epoch = self
            .cluster_epoch
            .map_or(NO_EPOCH.to_owned(), |epoch| epoch.to_string());
        write!(
            f,
            "{FORMAT} {} {} {} {epoch}",
            self.incarnation, self.run_id, self.replication_id
        )
    }
}

impl FromStr for MasterRecord {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let [FORMAT, incarnation, run_id, replication_id, epoch] = text.split(' ').collect::<Vec<_>>()[..]
        else {
            return Err(());
        };
        Ok(MasterRecord {
            incarnation: incarnation.parse()?,
            run_id: run_id.into(),
            replication_id: replication_id.into(),
            cluster_epoch: match epoch {
                NO_EPOCH => None,
                digits => Some(digits.parse().map_err(|_| ())?),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::incarnation::{Continuity, Durability};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn process(run_id: &str, former_master: Option<&str>, epoch: Option<u64>) -> Process {
        Process {
            run_id: run_id.into(),
            former_master: former_master.map(Arc::from),
            epoch,
        }
    }

    fn records(epoch: Option<u64>) -> (MasterRecord, Record) {
        let record = Record::new(7.into(), 5, process("a", None, epoch), Durability::Full);
        (format!("1 {} a first 10", record.id).parse().unwrap(), record)
    }

    #[test]
    fn only_the_direct_successor_may_continue() {
        for (stored_epoch, successor, may_continue) in [
            (None, process("b", Some("first"), None), true),
            (Some(3), process("b", Some("first"), Some(4)), true),
            (Some(3), process("b", Some("first"), Some(5)), false),
            (Some(3), process("b", Some("first"), None), false),
            (None, process("b", Some("first"), Some(1)), false),
            (None, process("b", Some("second"), None), false),
            (None, process("b", None, None), false),
            (None, process("a", Some("first"), None), false),
        ] {
            let (master, record) = records(stored_epoch);
            assert_eq!(
                master.is_succeeded_by(&successor, &record),
                may_continue,
                "{successor:?}"
            );
        }
    }

    #[test]
    fn each_epoch_in_between_belongs_to_another_shard() {
        let (mut master, _) = records(None);
        for (own, others, is_direct) in [
            (11, &[][..], true),
            (13, &[2, 11, 12], true),
            (12, &[2, 10], false),
            (13, &[12, 14], false),
            (9, &[], false),
            (u64::MAX, &[11], false),
        ] {
            assert_eq!(
                master.accounts_for_epochs(own, others),
                is_direct,
                "{own} {others:?}"
            );
        }
        master.cluster_epoch = None;
        assert!(!master.accounts_for_epochs(11, &[]));
    }

    #[test]
    fn a_proven_record_keeps_its_id_and_its_guard() {
        let (master, record) = records(Some(3));
        let successor = process("b", Some("first"), Some(4));
        assert_eq!(master.to_string().parse(), Ok(master));
        let unproven = record.unproven(&successor, Durability::Full, 99);
        assert!(unproven.to_string().ends_with(" + ~99~b/4 first"), "{unproven}");
        assert_eq!(unproven.judge(&successor, Durability::Full), Continuity::New);
        let lead = ClockLead { micros: 3, until: 8 };
        let proven = unproven.proven(Some(lead));
        assert!(proven.to_string().ends_with(" + b~3~8/4 first"), "{proven}");
        assert_eq!(proven.judge(&successor, Durability::Full), Continuity::Same);
        assert_eq!((proven.id, proven.began_or_resumed()), (record.id, 5));
        let again = proven.unproven(&process("c", Some("second"), Some(5)), Durability::Partial, 100);
        assert!(again.to_string().ends_with(" - ~100~c~3~8/5 second"), "{again}");
        for record in [unproven, proven, again] {
            assert_eq!(record.to_string().parse(), Ok(record));
        }
    }

    #[test]
    fn leads_add_up_while_keys_may_exist() {
        let lead = |micros, until| Some(ClockLead { micros, until });
        for (measured, earlier, expected) in [
            (-500_000, None, Ok(None)),
            (HARMLESS_LEAD, None, Ok(None)),
            (2_001, None, Ok(lead(2_001, 2_000_000))),
            (0, lead(3_000, 1_000_001), Ok(lead(3_000, 2_000_000))),
            (0, lead(3_000, 1_000_000), Ok(None)),
            (4_000, lead(3_000, 1_000_000), Ok(lead(7_000, 2_000_000))),
            (MAX_LEAD, None, Ok(lead(MAX_LEAD, 2_000_000))),
            (MAX_LEAD, lead(3_000, 1_000_001), Err(ProofFailure::ClockAhead)),
        ] {
            assert_eq!(
                clock_lead(measured, earlier, 1_000_000, SECOND),
                expected,
                "{measured} {earlier:?}"
            );
        }
    }
}
