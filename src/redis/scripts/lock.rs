//! Encodes a batch of requests as one call of the lock script. The top of `request.lua` describes the format.

use std::fmt::Write;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio_util::bytes::{BufMut, BytesMut};

use super::announcement::{self, channel_suffix};
use super::marks::{backup_key, backup_number};
use super::table::{Cell, TableAccess, table_key};
use super::{LOCK, Script, names, queue};
use crate::node::{Advice, Fault, OwnerToken, QueueChange, ReleaseNotice};
use crate::options::{
    BEYOND_ANY_TTL, COUNTER_SUFFIX, DONE_SUFFIX, PARKED_SUFFIX, QUEUE_SUFFIX, RECORD_SUFFIX, TERM_SUFFIX,
};
use crate::protocol::group::Share;
use crate::protocol::set::incarnation::Record;
use crate::protocol::set::restart_guard::{Guard, after};
use crate::protocol::token::FencingToken;
use crate::redis::wire::resp;
use crate::request::{Acquire, Counting, Deletion, Encoded, Operation, Request, SetMark};

/// The largest integer that Lua represents exactly. As microseconds since 1970, it is in the year 2255.
const MAX_LUA_INTEGER: i64 = (1 << 53) - 1;

/// The variant of the lock script for a kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    Standalone,
    /// Before Redis 7, a cluster has no sharded pub/sub.
    Cluster {
        has_sharded_channels: bool,
    },
}

impl Dialect {
    pub(crate) fn script(self) -> &'static Script {
        static UNSHARDED: Script = Script::new(|| LOCK.into());
        static SHARDED: Script = Script::new(|| LOCK.replace("'PUBLISH'", "'SPUBLISH'"));
        if self.has_sharded_channels() {
            &SHARDED
        } else {
            &UNSHARDED
        }
    }

    pub(crate) fn has_sharded_channels(self) -> bool {
        self == Dialect::Cluster {
            has_sharded_channels: true,
        }
    }
}

/// The server behind a connection. Each call includes the server's incarnation: an ID that changes whenever the server may have lost its
/// keys. The script rejects a call that was meant for an earlier incarnation (M1).
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) prefix: Arc<str>,
    /// On a cluster: the prefix of the requests' keys, which lacks the slot's hash tag.
    pub(crate) untagged_prefix: Option<Arc<str>>,
    /// The key of the incarnation record.
    pub(crate) record_key: Arc<str>,
    /// The key of the table of fencing counters.
    pub(crate) table_key: Arc<str>,
    pub(crate) table: TableAccess,
    /// Whether another server process can take over this incarnation in a planned failover.
    pub(crate) can_fail_over: bool,
    pub(crate) dialect: Dialect,
    /// The text with which the incarnation record must begin, including the incarnation's ID, followed by the suffix of this database's
    /// pub/sub channels.
    pub(crate) stamp: Arc<str>,
    pub(crate) record: Record,
    /// For [`Fault::Evicted`].
    pub(crate) eviction_advice: Option<Advice>,
}

impl Target {
    pub(crate) fn new(prefix: &str, database: u8, record: Record) -> Target {
        Target {
            prefix: prefix.into(),
            untagged_prefix: None,
            dialect: Dialect::Standalone,
            record_key: format!("{prefix}{RECORD_SUFFIX}").into(),
            table_key: table_key(prefix).into(),
            table: TableAccess::Count,
            can_fail_over: false,
            eviction_advice: None,
            stamp: format!("{}{}", Record::stamp(record.id), channel_suffix(database)).into(),
            record,
        }
    }

    /// Returns a request's key on this node, as two parts to concatenate. On a cluster, this inserts the slot's hash tag.
    fn key<'a>(&'a self, key: &'a str) -> [&'a str; 2] {
        match self
            .untagged_prefix
            .as_deref()
            .and_then(|prefix| key.strip_prefix(prefix))
        {
            Some(name) => [&self.prefix, name],
            None => ["", key],
        }
    }

    /// Appends a request's key on this node, with a suffix, as one RESP bulk string.
    #[inline(always)]
    pub(crate) fn write_key(&self, key: &str, suffix: &str, to: &mut BytesMut) {
        let [prefix, name] = self.key(key);
        resp::joined_word([prefix, name, suffix], to);
    }

    /// Returns the lock's cell: its counter in the table of fencing counters.
    pub(crate) fn cell(&self, key: &str) -> Cell {
        Cell::of(self.untagged_prefix.as_ref().unwrap_or(&self.prefix), key)
    }

    /// Returns the run ID that the incarnation record must contain for a vote to count. A planned failover keeps the incarnation, so only
    /// the run ID distinguishes the new master from the old master (G12).
    pub(crate) fn checked_run_id(&self) -> Option<&str> {
        self.can_fail_over.then(|| &*self.record.process().run_id)
    }

    /// Returns the error for a node in its restart guard, if its clock, `now`, has not reached `earliest`. Both are in
    /// microseconds.
    pub(crate) fn too_early(&self, guard: &Guard, earliest: i64, now: i64) -> Option<Fault> {
        if now >= earliest {
            return None;
        }
        let remaining = micros_between(now, earliest);
        if guard.is_for_eviction(&self.record) {
            let advice = self.eviction_advice;
            return Some(Fault::Evicted { remaining, advice });
        }
        let ago = micros_between(guard.started_at(&self.record), now);
        Some(Fault::Restarted { ago, remaining })
    }
}

fn micros_between(earlier: i64, later: i64) -> Duration {
    Duration::from_micros(u64::try_from(later.saturating_sub(earlier)).unwrap_or(0))
}

/// Whether a node takes part in parking: it keeps a waiter's refused acquire, and the holder's release executes that acquire (P1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Parking {
    Allowed,
    /// The client must check or delay this node's grants, which it can do only for a direct reply. The key for parked requests is still
    /// declared, because a request may have been parked before that was known.
    Unsuitable,
    /// The call must not declare the key for parked requests, for example because the Redis user lacks the ACL permission.
    Forbidden,
}

/// One request in a call of the script.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Item<'a> {
    pub(crate) request: &'a Request,
    /// The request's deadline, in microseconds of the node's clock. After it, the script neither sets nor extends the key (A9).
    pub(crate) latest: i64,
    pub(crate) guard: &'a Guard,
    pub(crate) parking: Parking,
    /// Caches the request's bytes, so that they are encoded once for all nodes. Used only for plain acquires and for releases.
    pub(crate) encoded: &'a OnceLock<Encoded>,
}

impl Item<'_> {
    /// Returns the owner token as the script reads it. The format requires that field, so a request without an owner gets a placeholder.
    pub(crate) fn owner_text(&self) -> [u8; names::WIDTH_TOKEN] {
        self.request.owner().unwrap_or(OwnerToken::NOBODY).text()
    }

    /// Returns the text between the lock's name and the suffix in the key of the request's completion mark, which records finished work.
    fn mark_infix(&self) -> &str {
        match &self.request.operation {
            Operation::Mark { mark: Some(mark), .. } => &mark.infix,
            _ => "",
        }
    }

    fn mark_key(&self, target: &Target) -> String {
        let [prefix, name] = target.key(&self.request.key);
        format!("{prefix}{name}{}{DONE_SUFFIX}", self.mark_infix())
    }

    /// Returns how many keys [`declare_keys`](Self::declare_keys) appends.
    fn declared_key_count(&self, target: &Target) -> usize {
        match self.request.operation {
            Operation::Mark { .. } | Operation::CheckIncarnation => 2,
            Operation::Proclaim { .. } => 1,
            _ => {
                let waiter_keys =
                    usize::from(self.declares_queue(target)) + usize::from(self.declares_parked());
                usize::from(self.uses_counter()) + waiter_keys
            }
        }
    }

    /// Appends the other keys that the script may access for this request, because a cluster refuses undeclared keys: a completion mark and
    /// its backup, a leader's term, a fencing counter, the waiters' queue, or a parked request.
    fn declare_keys(&self, target: &Target, to: &mut BytesMut) {
        let key = &self.request.key;
        match self.request.operation {
            Operation::Mark { .. } | Operation::CheckIncarnation => {
                let mark_key = self.mark_key(target);
                resp::word(mark_key.as_bytes(), to);
                resp::word(backup_key(&target.prefix, &mark_key).as_bytes(), to);
            }
            Operation::Proclaim { .. } => target.write_key(key, TERM_SUFFIX, to),
            _ if self.uses_counter() => target.write_key(key, COUNTER_SUFFIX, to),
            _ => {}
        }
        if self.declares_queue(target) {
            target.write_key(key, QUEUE_SUFFIX, to);
        }
        if self.declares_parked() {
            target.write_key(key, PARKED_SUFFIX, to);
        }
    }

    pub(crate) fn declares_parked(&self) -> bool {
        self.parking != Parking::Forbidden && self.request.concerns_parking()
    }

    fn executes_parked(&self) -> bool {
        self.parking == Parking::Allowed && letter(self.request, false) == names::OP_HAND_OVER
    }

    /// Returns whether the call declares the key of the waiters' queue. If the ACL forbids the table of counters, it may allow only a
    /// fixed list of suffixes, so the queue is left out, too.
    pub(crate) fn declares_queue(&self, target: &Target) -> bool {
        (self.request.is_unconditional() || self.request.queue_change().is_some())
            && target.table != TableAccess::Forbidden
    }

    pub(crate) fn uses_counter(&self) -> bool {
        self.request.counting().is_some()
            || matches!(self.request.operation, Operation::Raise { .. })
            || self.executes_parked()
    }

    /// Returns the time from which this server may confirm the extension of a detached lease, which a process resumes from its handle. A
    /// server that may have been a replica may have missed the lease's release, so it must wait until such a stale key has certainly
    /// expired (G6). `None` for any other request or server.
    fn detached_renewals_from(&self, target: &Target) -> Option<i64> {
        let Operation::Extend {
            attach_guard: Some(window),
            ..
        } = self.request.operation
        else {
            return None;
        };
        let may_have_been_replica = target.record.was_promoted() || target.dialect != Dialect::Standalone;
        may_have_been_replica.then(|| after(target.record.began(), self.guard.length(window)))
    }

    /// Returns the earliest time at which the node may execute this request, in microseconds of its clock. This enforces the
    /// restart guard.
    pub(crate) fn earliest(&self, target: &Target) -> i64 {
        match self.request.operation {
            Operation::Acquire(Acquire { guard, .. }) => self.guard.locks_from(&target.record, guard),
            Operation::Extend { is_guarded: true, .. } => {
                let if_detached = self.detached_renewals_from(target).unwrap_or(0);
                self.guard.renewals_from(&target.record).max(if_detached)
            }
            Operation::Repair { .. } | Operation::Reserve { .. } => self.guard.repairs_from(&target.record),
            _ => 0,
        }
    }

    /// Returns the client's guard window. `None` unless the request sets a key and is subject to the restart guard.
    pub(crate) fn guarded(&self) -> Option<Duration> {
        match self.request.operation {
            Operation::Acquire(Acquire { guard, .. }) => guard,
            Operation::Repair { .. } | Operation::Reserve { .. } => Some(Duration::ZERO),
            _ => None,
        }
    }
}

/// Appends an `EVALSHA`, or an `EVAL` if there is no digest. Each request adds its keys and one packed argument.
pub(crate) fn encode<'a>(
    digest: Option<&str>,
    target: &Target,
    items: impl ExactSizeIterator<Item = Item<'a>> + Clone,
    to: &mut BytesMut,
) {
    let keys = items.len() + 1;
    // The server refuses the whole call if it declares a key that the ACL forbids.
    let declares_table =
        target.table != TableAccess::Forbidden && items.clone().any(|item| item.uses_counter());
    let declared = items
        .clone()
        .map(|item| item.declared_key_count(target))
        .sum::<usize>()
        + usize::from(declares_table);
    // A call names one version of the node set. Use the oldest, so that an outdated request cannot pass as a current one (N2).
    let voting = items.clone().filter(|item| !item.request.is_unconditional());
    let view = voting
        .map(|item| (item.request.view.id, item.request.view.origin))
        .min()
        .filter(|(view, _)| view.version() > 0);
    let run_id = target
        .checked_run_id()
        .filter(|_| items.clone().any(|item| !item.request.is_unconditional()));
    resp::head(3 + 2 * keys + declared, to);
    match digest {
        Some(digest) => {
            resp::word(b"EVALSHA", to);
            resp::word(digest.as_bytes(), to);
        }
        None => {
            resp::word(b"EVAL", to);
            resp::word(target.dialect.script().text().as_bytes(), to);
        }
    }
    resp::number_word((keys + declared) as u64, to);
    for item in items.clone() {
        target.write_key(&item.request.key, "", to);
    }
    resp::word(target.record_key.as_bytes(), to);
    if declares_table {
        resp::word(target.table_key.as_bytes(), to);
    }
    for item in items.clone() {
        item.declare_keys(target, to);
    }
    for item in items {
        if item
            .request
            .deletion()
            .is_some_and(|deletion| deletion.keep_until.is_none())
            && !item.request.hands_over()
        {
            // A release without a minimum hold or a handover has the same bytes for every node, so it is encoded only once.
            to.extend_from_slice(&item.encoded.get_or_init(|| encode_for_reuse(&item, target)).bytes);
        } else {
            resp::word_with(|to| pack(&item, target, to), to);
        }
    }
    if view.is_none() && run_id.is_none() {
        resp::word(target.stamp.as_bytes(), to);
        return;
    }
    let (view, origin) = view.unwrap_or_default();
    resp::word_with(
        |to| {
            _ = write!(to, "{} {:016}{origin}", target.stamp, view.0);
            if let Some(run_id) = run_id {
                _ = write!(to, " {run_id}");
            }
        },
        to,
    );
}

fn encode_for_reuse(item: &Item<'_>, target: &Target) -> Encoded {
    let mut bytes = BytesMut::with_capacity(160);
    resp::word_with(|to| pack(item, target, to), &mut bytes);
    Encoded {
        first_part_len: bytes.len(),
        bytes,
    }
}

/// Appends a request as `request.lua` describes it: the operation's letter, the owner token, a text, and numbers.
fn pack(item: &Item<'_>, target: &Target, to: &mut BytesMut) {
    let request = item.request;
    let owner = item.owner_text();
    let above_floor = request.view.floor + 1;
    // This reads the clock. Do so only once, because the operation's letter and the numbers must agree on whether the key is kept.
    let keep = request.deletion().and_then(Deletion::keeps_for);
    to.put_u8(letter(request, keep.is_some()));
    to.extend_from_slice(&owner);
    match request.operation {
        Operation::Acquire(Acquire {
            key_ttl,
            counting,
            share,
            overtakes,
            ..
        }) => {
            ttl_and_share(key_ttl, share, overtakes, to);
            numeric_fields_of_write(item, target, counting.map(|counting| (counting, above_floor)), to);
        }
        Operation::Repair {
            key_ttl,
            share,
            counting,
            ..
        } => {
            ttl_and_share(key_ttl, share, true, to);
            numeric_fields_of_write(
                item,
                target,
                counting.map(|(counting, token)| (counting, token.get().max(above_floor))),
                to,
            );
        }
        Operation::Reserve { ttl, .. } => {
            ttl_and_share(ttl, Some(Share::WaitingWriter), true, to);
            numeric_fields_of_write(item, target, None, to);
        }
        // A reader or a permit needs no share here: the script finds the owner's entry in the key by its token.
        Operation::Extend { key_ttl, .. } => {
            resp::digits(millis(key_ttl) as u64, to);
            end_of_text(item.detached_renewals_from(target).is_some().into(), to);
            time_window(item, target, to);
        }
        Operation::Raise {
            token,
            in_table,
            proposed_time,
            ..
        } => {
            end_of_text(token.get(), to);
            counter_location(&request.key, in_table, target, to);
            numbers([proposed_time.map_or(0, FencingToken::get)], to);
        }
        Operation::Release { deletion, share, .. } => {
            deletion_fields(&owner, deletion.notice, kind_of_holder(share), keep, to)
        }
        Operation::Delete(deletion) => {
            deletion_fields(&owner, deletion.notice, names::HOLDER_UNCHECKED, keep, to)
        }
        // `OP_KEEP` publishes the message only if the owner has the key. It can only shorten the key's TTL, so `BEYOND_ANY_TTL` leaves the
        // expiry unchanged.
        Operation::SendControlMessage { message, .. } => deletion_fields(
            &owner,
            Some(message.notice()),
            names::HOLDER_UNCHECKED,
            Some(BEYOND_ANY_TTL),
            to,
        ),
        Operation::ChangeQueue(_) => end_of_text(names::HOLDER_UNCHECKED, to),
        Operation::Mark { set, .. } => mark_fields(item, target, set, to),
        // Reading a completion mark is the script's cheapest operation that checks the incarnation.
        Operation::CheckIncarnation => mark_fields(item, target, None, to),
        Operation::Proclaim { term, ttl, .. } => {
            resp::digits(millis(ttl) as u64, to);
            end_of_text(0, to);
            numbers([term.get()], to);
        }
        Operation::Announce(announced) => {
            announcement::write(announced, to);
            end_of_text(0, to);
        }
    }
    if request.hands_over() {
        to.put_u8(if item.executes_parked() {
            names::PARKED_EXECUTE
        } else {
            names::PARKED_REMOVE
        });
    }
    if let Some(change) = request.queue_change() {
        queue::write(change, item.parking == Parking::Allowed, to);
    }
}

/// Returns the letter of the script's operation.
fn letter(request: &Request, keeps_key: bool) -> u8 {
    let letter = match request.operation {
        Operation::Acquire(_) | Operation::Repair { .. } if request.counting().is_none() => names::OP_SET,
        Operation::Acquire(_) => names::OP_ACQUIRE,
        Operation::Repair { .. } => names::OP_REPAIR,
        Operation::Reserve { .. } => names::OP_SET_SHARED,
        Operation::Extend { .. } => names::OP_EXTEND,
        Operation::Raise { .. } => names::OP_RAISE,
        Operation::Release { .. } | Operation::Delete(_) if keeps_key => names::OP_KEEP,
        Operation::Release {
            queue: Some(QueueChange::GiveBack(_)),
            ..
        } => names::OP_GIVE_BACK,
        Operation::Release { hands_over: true, .. } => names::OP_HAND_OVER,
        Operation::Release { .. } | Operation::Delete(_) => names::OP_RELEASE,
        Operation::SendControlMessage { .. } => names::OP_KEEP,
        Operation::ChangeQueue(_) => names::OP_CHANGE_QUEUE,
        Operation::Mark { .. } | Operation::CheckIncarnation => names::OP_MARK,
        Operation::Proclaim { .. } => names::OP_PROCLAIM,
        Operation::Announce(_) => names::OP_ANNOUNCE,
    };
    match (letter, request.share()) {
        (names::OP_ACQUIRE, Some(_)) => names::OP_ACQUIRE_SHARED,
        (names::OP_SET, Some(_)) => names::OP_SET_SHARED,
        (names::OP_REPAIR, Some(_)) => names::OP_REPAIR_SHARED,
        _ => letter,
    }
}

/// Appends the TTL, and the share of a reader, permit or reservation. `overtakes` lets the request pass a waiting writer's reservation.
fn ttl_and_share(ttl: Duration, share: Option<Share>, overtakes: bool, to: &mut BytesMut) {
    resp::digits(millis(ttl) as u64, to);
    if let Some(share) = share {
        let _ = write!(
            to,
            " {share}{}",
            if overtakes { names::TEXT_OVERTAKES } else { "" }
        );
    }
}

/// Appends the numeric fields of a request that sets a key. `counting` is paired with a lower bound for the fencing counter.
fn numeric_fields_of_write(
    item: &Item<'_>,
    target: &Target,
    counting: Option<(Counting, u64)>,
    to: &mut BytesMut,
) {
    end_of_text(counting.map_or(0, |(_, least)| least), to);
    time_window(item, target, to);
    if let Some((counting, _)) = counting {
        // A further lower bound: the end of the incarnation's first second, which exceeds any counter that the server may have lost (F5).
        let first_second = target.record.min_fencing_counter().clamp(0, MAX_LUA_INTEGER) as u64;
        let retention = counting.retention.map_or(0, millis).min(MAX_LUA_INTEGER) as u64;
        numbers([counting.proposed_time.get(), first_second, retention], to);
        counter_location(&item.request.key, counting.in_table, target, to);
    }
}

/// Appends the times between which the script may execute the request.
fn time_window(item: &Item<'_>, target: &Target, to: &mut BytesMut) {
    numbers(
        [item.latest, item.earliest(target)].map(|time| time.clamp(0, MAX_LUA_INTEGER) as u64),
        to,
    );
}

fn deletion_fields(
    owner: &[u8; names::WIDTH_TOKEN],
    notice: Option<ReleaseNotice>,
    kind: u64,
    keep: Option<Duration>,
    to: &mut BytesMut,
) {
    if let Some(notice) = notice {
        announcement::write_release(owner, notice, to);
    }
    end_of_text(kind, to);
    // The remaining minimum hold is rounded up, so that the key never expires early.
    numbers(
        keep.map(|keep| (millis(keep) + 1).clamp(0, MAX_LUA_INTEGER) as u64),
        to,
    );
}

fn mark_fields(item: &Item<'_>, target: &Target, set: Option<SetMark>, to: &mut BytesMut) {
    to.extend_from_slice(item.mark_infix().as_bytes());
    end_of_text(0, to);
    let fields = set.map_or([0; 4], |set| {
        let ttl_ms = millis(set.ttl).clamp(1, MAX_LUA_INTEGER) as u64;
        [
            set.mark.end_ms,
            set.mark.length_ms,
            ttl_ms,
            set.latest_plausible_ms,
        ]
    });
    numbers(fields, to);
    numbers(
        [
            backup_number(&item.mark_key(target)).into(),
            item.guard.may_evict.into(),
        ],
        to,
    );
}

/// Encodes whether a writer, a reader or a permit's holder releases the lock, so that the script can detect a holder that should have
/// been excluded (E7).
fn kind_of_holder(share: Option<Share>) -> u64 {
    match share {
        Some(Share::WaitingWriter) => names::HOLDER_UNCHECKED,
        None => names::HOLDER_WRITER,
        Some(Share::Reader) => names::HOLDER_READER,
        Some(Share::Permit { number, .. }) => names::HOLDER_FIRST_PERMIT + u64::from(number),
    }
}

/// Ends a request's text, and appends the first number, which every request has.
fn end_of_text(first_number: u64, to: &mut BytesMut) {
    to.put_u8(0);
    numbers([first_number], to);
}

/// Appends numbers as little-endian doubles, Lua's own representation, so that the script need not parse digits.
fn numbers(numbers: impl IntoIterator<Item = u64>, to: &mut BytesMut) {
    for number in numbers {
        to.put_f64_le(number as f64);
    }
}

/// Appends the lock's cell in the table of counters, and whether the request advances that cell or the lock's own counter key (F7).
fn counter_location(key: &str, in_table: bool, target: &Target, to: &mut BytesMut) {
    let cell = target.cell(key);
    let counts_in_table = in_table && target.table == TableAccess::Count;
    numbers([cell.number().into(), counts_in_table.into()], to);
}

pub(crate) fn millis(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX)
}
