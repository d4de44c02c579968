//! Encodes requests as arguments of the lock script, and decodes its answers.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::bytes::{BufMut, BytesMut};

use super::{LOCK, Script};
use crate::node::{
    Action, Announcement, Fault, Fencing, LONGEST_SLOT, OwnerToken, ReleaseKind, ReleaseNotice, Reply,
    Request, Sender, Successor, Turn, WaitNotice, WaiterId,
};
use crate::options::{COUNTER_SUFFIX, DONE_SUFFIX, RECORD_SUFFIX, TERM_SUFFIX};
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::incarnation::Record;
use crate::protocol::set::restart_guard::{Guard, after};
use crate::protocol::token::FencingToken;
use crate::redis::wire::fault;
use crate::redis::wire::resp::{self, Value};
use crate::schedule::period::DoneMark;

// The script's replies. Counters are positive, and NOTIFIED never answers a request for a counter.
const NOTIFIED: i64 = 1;
const DONE: i64 = 0;
const TOO_LATE: i64 = -1;
const MISSING: i64 = -2;
const FOREIGN: i64 = -3;
pub(crate) const OTHER_INCARNATION: i64 = -4;
const TOO_EARLY: i64 = -5;
const EVICTED: i64 = -6;

/// The largest number that is exact in Lua. As a moment, it is in the year 2255.
const LATEST: i64 = (1 << 53) - 1;

/// What a kind of server needs of the script. Each has a text of its own, so that a single server pays nothing for a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    Standalone,
    /// A cluster must be told every key (G5). Before Redis 7, it has no sharded channels.
    Cluster {
        has_sharded_channels: bool,
    },
}

impl Dialect {
    pub(crate) fn script(self) -> &'static Script {
        /// Behind the record, each request has one more key.
        fn declaring() -> String {
            LOCK.replace("local last = #KEYS", "local last = (#KEYS + 1) / 2")
        }
        static STANDALONE: Script = Script::new(|| LOCK.into());
        static DECLARING: Script = Script::new(declaring);
        static SHARDED: Script = Script::new(|| declaring().replace("'PUBLISH'", "'SPUBLISH'"));
        match self {
            Dialect::Standalone => &STANDALONE,
            _ if self.has_sharded_channels() => &SHARDED,
            Dialect::Cluster { .. } => &DECLARING,
        }
    }

    pub(crate) fn has_sharded_channels(self) -> bool {
        self == Dialect::Cluster {
            has_sharded_channels: true,
        }
    }
}

/// The incarnation that a connection leads to. Each call names it.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) prefix: Arc<str>,
    pub(crate) record_key: Arc<str>,
    pub(crate) dialect: Dialect,
    /// The beginning of the record, and the suffix of this database's channels.
    pub(crate) stamp: Arc<str>,
    pub(crate) record: Record,
}

impl Target {
    pub(crate) fn new(prefix: &str, database: u8, record: Record) -> Target {
        Target {
            prefix: prefix.into(),
            dialect: Dialect::Standalone,
            record_key: format!("{prefix}{RECORD_SUFFIX}").into(),
            stamp: format!("{}{}", Record::stamp(record.id), channel_suffix(database)).into(),
            record,
        }
    }

    /// Returns the fault of a node that counts only from `earliest` on, while its clock shows `now`. `None` if it counts already.
    pub(crate) fn too_early(&self, guard: &Guard, earliest: i64, now: i64) -> Option<Fault> {
        let micros = |span: i64| Duration::from_micros(u64::try_from(span).unwrap_or(0));
        let remaining = micros(earliest.saturating_sub(now));
        let ago = micros(now.saturating_sub(guard.since(&self.record)));
        (now < earliest).then(|| match guard.is_for_eviction(&self.record) {
            true => Fault::Evicted { remaining },
            false => Fault::Restarted { ago, remaining },
        })
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Item<'a> {
    pub(crate) request: &'a Request,
    /// The last moment at which the request may set a key or let it live on, in microseconds of the node's clock (A9).
    pub(crate) latest: i64,
    pub(crate) guard: &'a Guard,
}

impl Item<'_> {
    /// Returns whether the script reads the time for the request.
    fn is_timed(&self) -> bool {
        matches!(
            self.request.action,
            Action::Acquire { .. } | Action::Heal { .. } | Action::Extend { .. }
        )
    }

    /// Returns the key that the script may touch beside the lock's.
    fn second_key(&self) -> String {
        let Request { key, mark_key, .. } = self.request;
        match self.request.action {
            Action::Acquire { fencing: Some(_), .. }
            | Action::Heal { fencing: Some(_), .. }
            | Action::Raise { .. } => format!("{key}{COUNTER_SUFFIX}"),
            Action::Mark { .. } => format!(
                "{key}{}{DONE_SUFFIX}",
                mark_key.as_ref().map_or("", |mark| &mark.infix)
            ),
            Action::Proclaim { .. } => format!("{key}{TERM_SUFFIX}"),
            _ => key.to_string(),
        }
    }

    /// For a detached lease on a server that may have missed its release: returns when that key has expired for sure (G6).
    fn handles_from(&self, target: &Target) -> Option<i64> {
        let window = self.request.guard_of_handle?;
        let is_copy = target.record.was_promoted() || target.dialect != Dialect::Standalone;
        is_copy.then(|| after(target.record.began(), self.guard.length(window)))
    }

    /// Returns the first moment at which the request counts on this incarnation.
    fn earliest(&self, target: &Target) -> i64 {
        match self.request.action {
            Action::Acquire { guard, .. } => self.guard.locks_from(&target.record, guard),
            Action::Extend { guarded: true, .. } => {
                let for_handle = self.handles_from(target).unwrap_or(0);
                self.guard.renewals_from(&target.record).max(for_handle)
            }
            Action::Heal { .. } => self.guard.heals_from(&target.record),
            _ => 0,
        }
    }

    /// Returns the client's own window, if the request sets a key under the guard.
    fn guarded(&self) -> Option<Duration> {
        match self.request.action {
            Action::Acquire { guard, .. } => guard,
            Action::Heal { .. } => Some(Duration::ZERO),
            _ => None,
        }
    }
}

/// Appends a call of the script, by its digest or else by its text, with a key and a packed string for each request.
pub(crate) fn encode<'a>(
    digest: Option<&str>,
    target: &Target,
    items: impl ExactSizeIterator<Item = Item<'a>> + Clone,
    to: &mut BytesMut,
) {
    let keys = items.len() + 1;
    let declared = if target.dialect == Dialect::Standalone {
        0
    } else {
        items.len()
    };
    // The earliest view: a request must never pass as one of a later view than its round's.
    let voting = items.clone().filter(|item| !item.request.is_deletion());
    let view = voting
        .map(|item| (item.request.view, item.request.origin))
        .min()
        .filter(|(view, _)| view.version() > 0);
    // The oldest count of evictions, which is safe for every request.
    let evictions = items
        .clone()
        .find_map(|item| item.guarded().and(item.guard.evictions));
    let has_view = view.is_some() || evictions.is_some();
    resp::head(
        3 + 2 * keys + declared + usize::from(has_view) + usize::from(evictions.is_some()),
        to,
    );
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
    items
        .clone()
        .for_each(|item| resp::word(item.request.key.as_bytes(), to));
    resp::word(target.record_key.as_bytes(), to);
    for item in items.clone().take(declared) {
        resp::word(item.second_key().as_bytes(), to);
    }
    for item in items {
        resp::word_with(|to| pack(&item, target, to), to);
    }
    resp::word(target.stamp.as_bytes(), to);
    if has_view {
        let (view, origin) = view.unwrap_or_default();
        resp::word_with(|to| _ = write!(to, "{:016}{origin}", view.0), to);
    }
    if let Some(evictions) = evictions {
        resp::number_word(evictions, to);
    }
}

/// Appends a request as `lock.lua` describes it: the operation's letter, the owner token, a text, and numbers.
fn pack(item: &Item<'_>, target: &Target, to: &mut BytesMut) {
    let (request, owner) = (item.request, item.request.owner.text());
    let head = |operation, to: &mut BytesMut| {
        to.put_u8(operation);
        to.extend_from_slice(&owner);
    };
    let head_with_ttl = |operation, ttl, to: &mut BytesMut| {
        head(operation, to);
        resp::digits(millis(ttl) as u64, to);
    };
    let timed = |operation, ttl, raise_to, to: &mut BytesMut| {
        head_with_ttl(operation, ttl, to);
        let window = [item.latest, item.earliest(target)].map(|moment| moment.clamp(0, LATEST) as u64);
        end_of_text(raise_to, to);
        numbers(window, to);
    };
    let above_floor = request.floor + 1;
    match request.action {
        Action::Acquire {
            ttl, fencing: None, ..
        }
        | Action::Heal { ttl, fencing: None } => timed(b's', ttl, 0, to),
        Action::Acquire {
            ttl,
            fencing: Some(fencing),
            ..
        } => {
            timed(b'a', ttl, above_floor, to);
            for number in counting(fencing, target, to) {
                resp::digits(number, to);
                to.put_u8(0);
            }
        }
        Action::Heal {
            ttl,
            fencing: Some((fencing, token)),
        } => {
            timed(b'm', ttl, token.get().max(above_floor), to);
            counting(fencing, target, to);
        }
        Action::Extend { ttl, .. } => timed(b'e', ttl, item.handles_from(target).is_some().into(), to),
        Action::Raise { token } => {
            head(b'f', to);
            end_of_text(token.get(), to);
        }
        Action::Release { notice, .. } => {
            let keep = item.request.action.keeps_for();
            head(if keep.is_some() { b'k' } else { b'r' }, to);
            if let Some(ReleaseNotice { kind, turn }) = notice {
                head(letter(kind), to);
                if let Some(Turn { from, next }) = turn {
                    sender(from, to);
                    if let Some(Successor { id, slot }) = next {
                        hexadecimal::<16>(id.0, to);
                        let _ = write!(to, "{:03}", slot_millis(slot));
                    }
                }
            }
            end_of_text(0, to);
            // Rounded up, so that the key is never gone early.
            numbers(keep.map(|keep| (millis(keep) + 1).clamp(0, LATEST) as u64), to);
        }
        Action::Mark { set } => {
            head(b'd', to);
            let key = request.mark_key.as_deref();
            to.extend_from_slice(key.map_or("", |key| &key.infix).as_bytes());
            end_of_text(0, to);
            let (mark, life, last) = set.map_or((DoneMark::default(), 0, 0), |set| {
                // The usual policies evict only keys that have an expiry.
                let life = if item.guard.may_evict && !key.is_some_and(|key| key.always_expires) {
                    0
                } else {
                    millis(set.ttl).clamp(1, LATEST)
                };
                (set.mark, life, set.latest_plausible_ms)
            });
            numbers([mark.end_ms, mark.length_ms, life as u64, last], to);
        }
        Action::Proclaim { term, ttl } => {
            head_with_ttl(b't', ttl, to);
            end_of_text(0, to);
            numbers([term.get()], to);
        }
        Action::Announce(WaitNotice { from, slot }) => {
            head(b'w', to);
            to.put_u8(b'w');
            sender(from, to);
            let _ = write!(to, "{:03}", slot_millis(slot));
            end_of_text(0, to);
        }
    }
}

/// Ends a request's text, and appends the number that every request has: the value to raise the counter to, or zero.
fn end_of_text(raise_to: u64, to: &mut BytesMut) {
    to.put_u8(0);
    numbers([raise_to], to);
}

/// Appends numbers as Lua keeps them, so that the script has no digits to parse. They are exact below 2^53.
fn numbers(numbers: impl IntoIterator<Item = u64>, to: &mut BytesMut) {
    numbers
        .into_iter()
        .for_each(|number| to.put_f64_le(number as f64));
}

/// Appends how a counter moves: the proposed time, the end of the incarnation's first second, the retention (F5). Returns
/// the first and the last.
fn counting(fencing: Fencing, target: &Target, to: &mut BytesMut) -> [u64; 2] {
    let first_second = target.record.oldest_counter().clamp(0, LATEST) as u64;
    let retention = fencing.retention.map_or(0, millis).min(LATEST) as u64;
    numbers([fencing.seed.get(), first_second, retention], to);
    [fencing.seed.get(), retention]
}

fn letter(kind: ReleaseKind) -> u8 {
    match kind {
        ReleaseKind::Free => b'f',
        ReleaseKind::HandedOver => b'p',
        ReleaseKind::Abandoned => b'g',
    }
}

/// Appends a sender: its id in 16 hexadecimal digits, and its count of announcements in 8. A slot has 3 decimal digits (ms).
fn sender(Sender { id, count }: Sender, to: &mut BytesMut) {
    hexadecimal::<16>(id.0, to);
    hexadecimal::<8>(count.into(), to);
}

/// Appends a number of `N` hexadecimal digits. Each release has two, and `write!` takes several times as long.
fn hexadecimal<const N: usize>(number: u64, to: &mut BytesMut) {
    let digit = |place| b"0123456789abcdef"[(number >> (4 * (N - 1 - place))) as usize % 16];
    to.extend_from_slice(&std::array::from_fn::<u8, N, _>(digit));
}

fn slot_millis(slot: Duration) -> u128 {
    slot.min(LONGEST_SLOT).as_millis()
}

/// Returns the channel of a lock's announcements. It names the database, because all databases share their channels.
pub(crate) fn channel(key: &str, database: u8) -> String {
    format!("{key}#free{}", channel_suffix(database))
}

fn channel_suffix(database: u8) -> String {
    match database {
        0 => String::new(),
        database => format!("@{database}"),
    }
}

/// Reads an announcement. `None` if the text is something else: any client may publish there.
pub(crate) fn announced(text: &str) -> Option<Announcement> {
    let mut rest = text;
    let kind = match field(&mut rest, 1)? {
        "f" => ReleaseKind::Free,
        "p" => ReleaseKind::HandedOver,
        "g" => ReleaseKind::Abandoned,
        "t" => return rest.is_empty().then_some(Announcement::Term),
        "w" => {
            let (from, slot) = (read_sender(&mut rest)?, read_slot(&mut rest)?);
            return rest
                .is_empty()
                .then_some(Announcement::Wait(WaitNotice { from, slot }));
        }
        _ => return None,
    };
    let owner = OwnerToken::from_value(field(&mut rest, 36)?)?;
    // There is no turn if the lock was abandoned, or if an earlier version announced the release.
    let turn = match rest.is_empty() {
        true => None,
        false => Some(Turn {
            from: read_sender(&mut rest)?,
            next: match rest.is_empty() {
                true => None,
                false => Some(Successor {
                    id: read_id(&mut rest)?,
                    slot: read_slot(&mut rest)?,
                }),
            },
        }),
    };
    rest.is_empty()
        .then_some(Announcement::Release(owner, ReleaseNotice { kind, turn }))
}

/// Takes bytes off the text. `None` if there are too few.
fn field<'a>(rest: &mut &'a str, length: usize) -> Option<&'a str> {
    let (field, behind) = rest.split_at_checked(length)?;
    *rest = behind;
    Some(field)
}

fn read_sender(rest: &mut &str) -> Option<Sender> {
    let id = read_id(rest)?;
    let count = u32::try_from(number(field(rest, 8)?, 16)?).ok()?;
    Some(Sender { id, count })
}

fn read_id(rest: &mut &str) -> Option<WaiterId> {
    number(field(rest, 16)?, 16).map(WaiterId)
}

fn read_slot(rest: &mut &str) -> Option<Duration> {
    let slot = Duration::from_millis(number(field(rest, 3)?, 10)?);
    (slot <= LONGEST_SLOT).then_some(slot)
}

/// Reads a number of digits only, without a sign.
fn number(digits: &str, radix: u32) -> Option<u64> {
    let is_digit = |digit: char| digit.is_digit(radix) && !digit.is_ascii_uppercase();
    digits
        .chars()
        .all(is_digit)
        .then(|| u64::from_str_radix(digits, radix).ok())?
}

pub(crate) fn millis(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX)
}

/// The script's answer: a reply for each request, and the node's time in microseconds if the script has read it.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) replies: Vec<Result<Reply, Fault>>,
    pub(crate) node_time: Option<i64>,
}

/// Decodes the script's answer to `items`. A malformed answer is a fault of the node.
pub(crate) fn read<'a>(
    answer: Value,
    target: &Target,
    items: impl ExactSizeIterator<Item = Item<'a>> + Clone,
) -> Result<Answer, Fault> {
    let Value::List(mut entries) = answer else {
        return Err(nonsense(format!("{} instead of a list", answer.kind())));
    };
    // The time follows the replies, if a request needs it.
    let timed = items.clone().any(|item| item.is_timed());
    if entries.len() != items.len() + usize::from(timed) {
        let count = entries.len();
        return Err(nonsense(format!("{count} entries for {} requests", items.len())));
    }
    let node_time = match entries.pop_if(|_| timed) {
        Some(Value::Integer(time)) => Some(time),
        Some(other) => return Err(nonsense(format!("{} instead of the time", other.kind()))),
        None => None,
    };
    let replies = entries
        .into_iter()
        .zip(items)
        .map(|(entry, item)| match (entry, node_time) {
            (Value::Integer(TOO_EARLY), Some(now)) => Err(target
                .too_early(item.guard, item.earliest(target), now)
                .unwrap_or_else(|| nonsense("refused as too early, but it was not".into()))),
            (Value::Integer(EVICTED), _) if item.guarded().is_some() => Err(Fault::Evicted {
                remaining: item.guard.length(item.guarded().unwrap_or_default()),
            }),
            (entry, _) => reply_of(entry, item.request),
        })
        .collect();
    Ok(Answer { replies, node_time })
}

fn reply_of(entry: Value, request: &Request) -> Result<Reply, Fault> {
    let (sets, counts) = match request.action {
        Action::Acquire { fencing, .. } => (true, fencing.is_some()),
        Action::Heal { fencing, .. } => (true, fencing.is_some()),
        _ => (false, false),
    };
    let needs_key = !sets && !matches!(request.action, Action::Announce(_));
    match (entry, request.action) {
        (Value::Text(error), _) => {
            let text = String::from_utf8_lossy(&error);
            Err(match text.strip_prefix("VIEW ").and_then(AgreedView::decode) {
                Some(view) => Fault::OtherView(view.into()),
                None => fault::from_message(&text),
            })
        }
        (Value::Integer(OTHER_INCARNATION), action) if !matches!(action, Action::Release { .. }) => {
            Err(Fault::OtherMemory)
        }
        (Value::Integer(TOO_LATE), action) if sets || matches!(action, Action::Extend { .. }) => {
            Err(Fault::TooLate)
        }
        (Value::Integer(DONE), _) if sets && !counts => Ok(Reply::Granted { counter: None }),
        // The key was held at the SET, and gone at the GET.
        (Value::Integer(MISSING), _) if sets => Ok(Reply::Held {
            remaining: Some(Duration::ZERO),
            holder: None,
        }),
        (Value::List(held), _) if sets => match held.as_slice() {
            [Value::Integer(left), holder] => Ok(Reply::Held {
                remaining: match left {
                    -1 => None,
                    // -2: the key was held, and is gone by now.
                    left => Some(Duration::from_millis(u64::try_from(*left).unwrap_or(0))),
                },
                holder: holder.as_str().and_then(OwnerToken::from_value),
            }),
            _ => Err(nonsense(
                "a held key without its remaining time and its holder".into(),
            )),
        },
        (Value::Integer(number), _) if counts => counter_of(number).map(|counter| Reply::Granted {
            counter: Some(counter),
        }),
        (Value::Integer(DONE), Action::Extend { .. }) => Ok(Reply::Extended),
        (Value::Integer(code @ (DONE | NOTIFIED)), Action::Release { .. }) => Ok(Reply::Released {
            notified: code == NOTIFIED,
        }),
        (Value::Integer(DONE | NOTIFIED), Action::Announce(_) | Action::Proclaim { .. }) => {
            Ok(Reply::Announced)
        }
        (Value::Integer(DONE), Action::Mark { .. }) => Ok(Reply::Mark { mark: None }),
        (Value::List(mark), Action::Mark { .. }) => match mark.as_slice() {
            [Value::Integer(end_ms @ 1..), Value::Integer(length_ms @ 1..)] => Ok(Reply::Mark {
                mark: Some(DoneMark {
                    end_ms: *end_ms as u64,
                    length_ms: *length_ms as u64,
                }),
            }),
            _ => Err(nonsense("no mark of a period".into())),
        },
        (Value::Integer(MISSING), _) if needs_key => Ok(Reply::Missing),
        (Value::Integer(FOREIGN), _) if needs_key => Ok(Reply::Foreign),
        (Value::Integer(number), Action::Raise { .. }) => {
            counter_of(number).map(|counter| Reply::Raised { counter })
        }
        (other, action) => Err(nonsense(format!("{} in answer to {action:?}", other.kind()))),
    }
}

/// Reads a counter. Fails if it is out of range, so that no token is issued from it (F6).
fn counter_of(number: i64) -> Result<FencingToken, Fault> {
    FencingToken::try_from(number).map_err(|error| nonsense(format!("fencing counter {number}: {error}")))
}

fn nonsense(detail: String) -> Fault {
    Fault::Protocol {
        detail: Arc::from(detail),
    }
}
