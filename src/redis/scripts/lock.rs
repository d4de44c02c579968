//! Encodes a batch of requests as one call of the lock script. The top of `lock.lua` describes the format.

use std::fmt::Write;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio_util::bytes::{BufMut, BytesMut};

use super::announcement::{self, channel_suffix};
use super::marks::{backup_key, backup_number};
use super::table::{Cell, TableAccess, table_key};
use super::{LOCK, Script, queue};
use crate::node::{Action, Encoded, Fault, Fencing, QueueChange, Request};
use crate::options::{COUNTER_SUFFIX, DONE_SUFFIX, QUEUE_SUFFIX, RECORD_SUFFIX, TERM_SUFFIX};
use crate::protocol::group::Share;
use crate::protocol::set::incarnation::Record;
use crate::protocol::set::restart_guard::{Guard, after};
use crate::protocol::token::FencingToken;
use crate::redis::wire::resp;
use crate::schedule::period::DoneMark;

/// The largest integer that Lua represents exactly. As microseconds since 1970, it is in the year 2255.
const MAX_EXACT: i64 = (1 << 53) - 1;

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
        static USUAL: Script = Script::new(|| LOCK.into());
        static SHARDED: Script = Script::new(|| LOCK.replace("'PUBLISH'", "'SPUBLISH'"));
        if self.has_sharded_channels() {
            &SHARDED
        } else {
            &USUAL
        }
    }

    pub(crate) fn has_sharded_channels(self) -> bool {
        self == Dialect::Cluster {
            has_sharded_channels: true,
        }
    }
}

/// The server behind a connection. Each call includes the server's incarnation, so that the script can reject a call that was
/// meant for an earlier one (M1).
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) prefix: Arc<str>,
    /// On a cluster: the prefix of the requests' keys, which lacks the slot's hash tag.
    pub(crate) untagged_prefix: Option<Arc<str>>,
    pub(crate) record_key: Arc<str>,
    pub(crate) table_key: Arc<str>,
    pub(crate) table: TableAccess,
    /// Whether another process can continue this incarnation, after a planned fail-over.
    pub(crate) can_fail_over: bool,
    pub(crate) dialect: Dialect,
    /// The prefix that the script expects in `record_key`, with the incarnation. It is followed by the suffix of this database's
    /// pub/sub channels.
    pub(crate) stamp: Arc<str>,
    pub(crate) record: Record,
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
            stamp: format!("{}{}", Record::stamp(record.id), channel_suffix(database)).into(),
            record,
        }
    }

    /// Returns a request's key on this node, in two parts.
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

    /// Appends a request's key on this node, with a suffix, as one word.
    #[inline(always)]
    pub(crate) fn write_key(&self, key: &str, suffix: &str, to: &mut BytesMut) {
        let [prefix, name] = self.key(key);
        resp::joined_word([prefix, name, suffix], to);
    }

    /// Returns the cell of a request's key.
    pub(crate) fn cell(&self, key: &str) -> Cell {
        Cell::of(self.untagged_prefix.as_ref().unwrap_or(&self.prefix), key)
    }

    /// Returns the run ID that the incarnation record must have for a vote to count (G12).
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
            return Some(Fault::Evicted { remaining });
        }
        let ago = micros_between(guard.started_at(&self.record), now);
        Some(Fault::Restarted { ago, remaining })
    }
}

fn micros_between(earlier: i64, later: i64) -> Duration {
    Duration::from_micros(u64::try_from(later.saturating_sub(earlier)).unwrap_or(0))
}

/// One request in a call of the script.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Item<'a> {
    pub(crate) request: &'a Request,
    /// The request's deadline, in microseconds of the node's clock. After it, the script neither sets nor extends the key (A9).
    pub(crate) latest: i64,
    pub(crate) guard: &'a Guard,
    /// The request's bytes, if another node has encoded them. Only for an acquire as plain commands, and for a release.
    pub(crate) encoded: &'a OnceLock<Encoded>,
}

impl Item<'_> {
    /// Returns whether the script reads the time for the request.
    pub(super) fn is_timed(&self) -> bool {
        matches!(
            self.request.action,
            Action::Acquire { .. } | Action::Heal { .. } | Action::Extend { .. }
        )
    }

    /// Returns the key of the completion mark that a request for a mark reads or stores.
    fn mark_key(&self, target: &Target) -> String {
        let Request { key, mark_key, .. } = self.request;
        let infix = mark_key.as_ref().map_or("", |mark| &mark.infix);
        let [prefix, name] = target.key(key);
        format!("{prefix}{name}{infix}{DONE_SUFFIX}")
    }

    /// Returns how many keys [`declare_keys`](Self::declare_keys) appends.
    fn declared_keys(&self, target: &Target) -> usize {
        match self.request.action {
            Action::Mark { .. } => 2,
            Action::Proclaim { .. } => 1,
            _ => usize::from(self.uses_counter()) + usize::from(self.declares_queue(target)),
        }
    }

    /// Appends the lock's other keys that the script may touch for this request: a mark and its backup, a term, a counter, or a queue.
    fn declare_keys(&self, target: &Target, to: &mut BytesMut) {
        let key = &self.request.key;
        match self.request.action {
            Action::Mark { .. } => {
                let mark_key = self.mark_key(target);
                resp::word(mark_key.as_bytes(), to);
                resp::word(backup_key(&target.prefix, &mark_key).as_bytes(), to);
            }
            Action::Proclaim { .. } => target.write_key(key, TERM_SUFFIX, to),
            _ if self.uses_counter() => target.write_key(key, COUNTER_SUFFIX, to),
            _ => {}
        }
        if self.declares_queue(target) {
            target.write_key(key, QUEUE_SUFFIX, to);
        }
    }

    /// A user whose key patterns exclude the table of counters may be limited to the keys of an earlier release.
    pub(crate) fn declares_queue(&self, target: &Target) -> bool {
        (self.request.is_deletion() || self.request.queue.is_some()) && target.table != TableAccess::Forbidden
    }

    pub(crate) fn uses_counter(&self) -> bool {
        matches!(
            self.request.action,
            Action::Acquire { fencing: Some(_), .. }
                | Action::Heal { fencing: Some(_), .. }
                | Action::Raise { .. }
        )
    }

    /// Applies when a detached lease is extended on a server that may have been a replica, and so may have missed the lease's
    /// release. Returns the time by which such a stale key has certainly expired (G6).
    fn handles_from(&self, target: &Target) -> Option<i64> {
        let window = self.request.guard_of_handle?;
        let is_copy = target.record.was_promoted() || target.dialect != Dialect::Standalone;
        is_copy.then(|| after(target.record.began(), self.guard.length(window)))
    }

    /// Returns the earliest time at which the node may execute this request, in microseconds of its clock. This enforces the
    /// restart guard.
    pub(crate) fn earliest(&self, target: &Target) -> i64 {
        match self.request.action {
            Action::Acquire { guard, .. } => self.guard.locks_from(&target.record, guard),
            Action::Extend { guarded: true, .. } => {
                let for_handle = self.handles_from(target).unwrap_or(0);
                self.guard.renewals_from(&target.record).max(for_handle)
            }
            Action::Heal { .. } => self.guard.repairs_from(&target.record),
            _ => 0,
        }
    }

    /// Returns the client's guard window. `None` unless the request sets a key and is subject to the restart guard.
    pub(crate) fn guarded(&self) -> Option<Duration> {
        match self.request.action {
            Action::Acquire { guard, .. } => guard,
            Action::Heal { .. } => Some(Duration::ZERO),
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
    // The server refuses a whole call that declares a forbidden key.
    let declares_table =
        target.table != TableAccess::Forbidden && items.clone().any(|item| item.uses_counter());
    let declared = items
        .clone()
        .map(|item| item.declared_keys(target))
        .sum::<usize>()
        + usize::from(declares_table);
    // A call names one version of the node set. Use the oldest, so that an outdated request cannot pass as a current one (N2).
    let voting = items.clone().filter(|item| !item.request.is_deletion());
    let view = voting
        .map(|item| (item.request.view, item.request.origin))
        .min()
        .filter(|(view, _)| view.version() > 0);
    let run_id = target
        .checked_run_id()
        .filter(|_| items.clone().any(|item| !item.request.is_deletion()));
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
        if matches!(item.request.action, Action::Release { keep_until: None, .. }) {
            // Such a release has the same bytes for every node.
            to.extend_from_slice(&item.encoded.get_or_init(|| encode_alone(&item, target)).bytes);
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

fn encode_alone(item: &Item<'_>, target: &Target) -> Encoded {
    let mut bytes = BytesMut::with_capacity(160);
    resp::word_with(|to| pack(item, target, to), &mut bytes);
    Encoded {
        end_of_first: bytes.len(),
        bytes: bytes.into(),
    }
}

/// Appends a request as `lock.lua` describes it: the operation's letter, the owner token, a text, and numbers.
fn pack(item: &Item<'_>, target: &Target, to: &mut BytesMut) {
    let request = item.request;
    let owner = request.owner.text();
    let above_floor = request.floor + 1;
    match request.action {
        Action::Acquire {
            ttl, fencing: None, ..
        }
        | Action::Heal { ttl, fencing: None } => pack_timed(item, target, &owner, b's', ttl, 0, to),
        Action::Acquire {
            ttl,
            fencing: Some(fencing),
            ..
        } => {
            pack_timed(item, target, &owner, b'a', ttl, above_floor, to);
            counting(fencing, request, target, to);
        }
        Action::Heal {
            ttl,
            fencing: Some((fencing, token)),
        } => {
            pack_timed(item, target, &owner, b'm', ttl, token.get().max(above_floor), to);
            counting(fencing, request, target, to);
        }
        Action::Extend { ttl, .. } => pack_timed(
            item,
            target,
            &owner,
            b'e',
            ttl,
            item.handles_from(target).is_some().into(),
            to,
        ),
        Action::Raise { token } => {
            head(b'f', &owner, to);
            end_of_text(token.get(), to);
            place_of_counter(request, target, to);
            numbers([request.proposed_time.map_or(0, FencingToken::get)], to);
        }
        Action::Release { notice, .. } => {
            let keep = item.request.action.keeps_for();
            let operation = match request.queue {
                _ if keep.is_some() => b'k',
                Some(QueueChange::GiveBack(_)) => b'b',
                Some(_) if !request.is_from_owner => b'q',
                _ => b'r',
            };
            head(operation, &owner, to);
            if let Some(notice) = notice {
                announcement::write_release(&owner, notice, to);
            }
            end_of_text(kind_of_holder(request), to);
            // Rounded up, so that the key is never gone early.
            numbers(keep.map(|keep| (millis(keep) + 1).clamp(0, MAX_EXACT) as u64), to);
        }
        Action::Mark { set } => {
            head(b'd', &owner, to);
            let key = request.mark_key.as_deref();
            to.extend_from_slice(key.map_or("", |key| &key.infix).as_bytes());
            end_of_text(0, to);
            let (mark, life, last) = set.map_or((DoneMark::default(), 0, 0), |set| {
                (
                    set.mark,
                    millis(set.ttl).clamp(1, MAX_EXACT),
                    set.latest_plausible_ms,
                )
            });
            numbers([mark.end_ms, mark.length_ms, life as u64, last], to);
            let backup = backup_number(&item.mark_key(target));
            numbers([backup.into(), item.guard.may_evict.into()], to);
        }
        Action::Proclaim { term, ttl } => {
            head(b't', &owner, to);
            resp::digits(millis(ttl) as u64, to);
            end_of_text(0, to);
            numbers([term.get()], to);
        }
        Action::Announce(announced) => {
            head(b'w', &owner, to);
            announcement::write(announced, to);
            end_of_text(0, to);
        }
    }
    if let Some(change) = request.queue {
        queue::write(change, to);
    }
}

/// Appends the start of a request: the operation's letter and the owner token.
fn head(operation: u8, owner: &[u8], to: &mut BytesMut) {
    to.put_u8(operation);
    to.extend_from_slice(owner);
}

/// Appends a request that sets or extends a key, up to and including the times between which the script may execute it.
fn pack_timed(
    item: &Item<'_>,
    target: &Target,
    owner: &[u8],
    operation: u8,
    ttl: Duration,
    first_number: u64,
    to: &mut BytesMut,
) {
    let request = item.request;
    // In a key that readers or permits share, an extension finds the owner's entry by itself. The other operations have
    // upper-case forms that name the kind of entry (`share`).
    let share = if operation == b'e' { None } else { request.share };
    let letter = if share.is_some() {
        operation.to_ascii_uppercase()
    } else {
        operation
    };
    head(letter, owner, to);
    resp::digits(millis(ttl) as u64, to);
    if let Some(share) = share {
        let _ = write!(to, " {share}{}", if request.overtakes { "!" } else { "" });
    }
    let window = [item.latest, item.earliest(target)].map(|time| time.clamp(0, MAX_EXACT) as u64);
    end_of_text(first_number, to);
    numbers(window, to);
}

/// Encodes whether a writer, a reader or a permit's holder releases the lock, so that `has_rival` in `group.lua` can detect
/// a holder that should have been excluded (E7). Zero turns that check off.
fn kind_of_holder(request: &Request) -> u64 {
    if !request.is_from_owner {
        return 0;
    }
    match request.share {
        Some(Share::WaitingWriter) => 0,
        None => 1,
        Some(Share::Reader) => 2,
        Some(Share::Permit { number, .. }) => 3 + u64::from(number),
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

/// Appends the fencing counter's parameters: the client's time as its proposed minimum, a second minimum that exceeds any
/// counter that the server may have lost, and how long the counter is kept (F5).
fn counting(fencing: Fencing, request: &Request, target: &Target, to: &mut BytesMut) {
    let first_second = target.record.min_fencing_counter().clamp(0, MAX_EXACT) as u64;
    let retention = fencing.retention.map_or(0, millis).min(MAX_EXACT) as u64;
    numbers([fencing.seed.get(), first_second, retention], to);
    place_of_counter(request, target, to);
}

/// Appends the lock's cell in the table of counters, and whether the request counts in that cell (F7).
fn place_of_counter(request: &Request, target: &Target, to: &mut BytesMut) {
    let cell = target.cell(&request.key);
    let counts_in_table = request.counts_in_table && target.table == TableAccess::Count;
    numbers([cell.number().into(), counts_in_table.into()], to);
}

pub(crate) fn millis(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX)
}
