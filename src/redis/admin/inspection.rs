//! Reads the state of locks on one node with `inspect.lua`, and scans the node's keys (H4).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::{declaring, notes};
use crate::node::{Counter, Fault, GroupEntry, KeyPage, KeyState, KeyValue, OwnerToken};
use crate::options::{COUNTER_SUFFIX, DONE_SUFFIX, NOTES_SUFFIX, TERM_SUFFIX};
use crate::protocol::group::{GROUP_HEADER, Share};
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::scripts::INSPECT;
use crate::redis::scripts::marks::backup_key;
use crate::redis::scripts::names::TEXT_MARK_SEPARATOR;
use crate::redis::scripts::table::{Cell, table_key};
use crate::redis::wire::fault;
use crate::redis::wire::resp::{self, Value};
use crate::schedule::period::{self, DoneMark};

/// What `inspect.lua` returns in place of a value that it cannot parse.
const UNKNOWN_FORMAT: &str = "?";
/// Shown as the value of a lock that another library stores as a hash or another non-string type.
const NOT_A_STRING: &str = "(not a string)";
/// `inspect.lua` returns a flat list with this many entries for each key.
const ENTRIES_PER_KEY: usize = 9;
/// The `COUNT` hint for `SCAN`. A page of this size blocks the server for about 0.2 ms.
const SCAN_COUNT: &str = "240";

/// Reads the state of each key.
pub(super) async fn inspect(
    pipeline: &Pipeline,
    prefix: &str,
    keys: &[Arc<str>],
) -> Result<Vec<KeyState>, Fault> {
    let names: Vec<String> = keys.iter().map(|key| key.to_string()).collect();
    let others: Vec<String> = keys.iter().flat_map(|key| other_keys(prefix, key)).collect();
    let answer = declaring::eval(pipeline, &INSPECT, &names, &others, &arguments(prefix, keys)).await?;
    states(prefix, keys, answer, crate::sys::host::wall_time())
}

/// Returns the keys that `inspect.lua` reads beside a lock's own: its counter, its term, its notes, its mark, and the mark's backup.
pub(super) fn other_keys(prefix: &str, key: &str) -> [String; 5] {
    let mark = [key, DONE_SUFFIX].concat();
    let backup = backup_key(prefix, &mark);
    [
        [key, COUNTER_SUFFIX].concat(),
        [key, TERM_SUFFIX].concat(),
        [key, NOTES_SUFFIX].concat(),
        mark,
        backup,
    ]
}

/// Returns the `ARGV` of `inspect.lua`. On a cluster, `prefix` ends with the slot's hash tag, so all keys are in that slot.
pub(crate) fn arguments(prefix: &str, keys: &[Arc<str>]) -> Vec<String> {
    let mut arguments = vec![table_key(prefix)];
    for key in keys {
        arguments.push(Cell::of(prefix, key).number().to_string());
        arguments.push(backup_key(prefix, &format!("{key}{DONE_SUFFIX}")));
    }
    arguments
}

/// Decodes the reply of `inspect.lua` for `keys`. Ignores a completion mark if its date is implausibly far ahead of `now`.
pub(crate) fn states(
    prefix: &str,
    keys: &[Arc<str>],
    answer: Value,
    now: SystemTime,
) -> Result<Vec<KeyState>, Fault> {
    let Value::List(entries) = answer else {
        return Err(malformed_reply());
    };
    entries
        .chunks(ENTRIES_PER_KEY)
        .enumerate()
        .map(|(number, entries)| {
            keys.get(number)
                .and_then(|key| parse_state(prefix, key, entries, now))
                .ok_or_else(malformed_reply)
        })
        .collect()
}

/// Returns one page of the keys that match `pattern`, starting at the `SCAN` cursor `from`.
pub(crate) async fn scan(pipeline: &Pipeline, pattern: &str, from: u64) -> Result<KeyPage, Fault> {
    pipeline.check_readable()?;
    let from = from.to_string();
    let command = resp::command(&["SCAN", &from, "MATCH", pattern, "COUNT", SCAN_COUNT]);
    let answer = pipeline.ask_one(command).await.map_err(fault::of_scan)?;
    let (keys, next) = parse_page(&answer).ok_or_else(malformed_reply)?;
    // Skip keys that are not UTF-8: they cannot be locks.
    let keys = keys.iter().filter_map(Value::as_str).map(Arc::from).collect();
    Ok(KeyPage::new(keys, next))
}

/// Splits a reply in the form of `SCAN` into its entries, and the cursor of the next page if there is one.
pub(crate) fn parse_page(answer: &Value) -> Option<(&[Value], Option<u64>)> {
    let Value::List(parts) = answer else { return None };
    let [cursor, Value::List(entries)] = &parts[..] else {
        return None;
    };
    let next = cursor.as_str()?.parse().ok()?;
    Some((entries, (next != 0).then_some(next)))
}

/// Decodes the entries of `inspect.lua` for one key. `None` if they are malformed.
fn parse_state(prefix: &str, key: &str, entries: &[Value], now: SystemTime) -> Option<KeyState> {
    let [
        kind,
        text,
        remaining,
        counter,
        counter_remaining,
        done,
        term,
        cell,
        stored_notes,
    ] = entries
    else {
        return None;
    };
    let companions = [
        (counter, COUNTER_SUFFIX),
        (done, DONE_SUFFIX),
        (term, TERM_SUFFIX),
    ];
    let unknown = companions
        .into_iter()
        .filter(|(value, _)| value.as_str() == Some(UNKNOWN_FORMAT));
    let mut unknown_format: Vec<Arc<str>> = unknown
        .map(|(_, suffix)| format!("{key}{suffix}").into())
        .collect();
    let cell = if cell.as_str() == Some(UNKNOWN_FORMAT) {
        unknown_format.push(table_key(prefix).into());
        None
    } else {
        Some(u64::try_from(cell.as_i64()?).ok()?)
    };
    let value = match kind.as_i64()? {
        0 => KeyValue::Free,
        1 => parse_value(text, parse_pttl(remaining)?)?,
        // A key of another type: with an expiry it is taken for another library's lock, and without one for unrelated
        // data. `owner.lua` decides the same way.
        2 if parse_pttl(remaining)?.is_some() => KeyValue::Other(NOT_A_STRING.into()),
        2 => KeyValue::WrongType,
        _ => return None,
    };
    let counter_key = match counter.as_str()? {
        "" => None,
        count => Some(Counter::new(count.parse().ok(), parse_pttl(counter_remaining)?)),
    };
    let state = KeyState::new(
        value,
        parse_pttl(remaining)?,
        Counter::larger_of(counter_key, cell),
    );
    let term = term.as_str()?.parse().ok();
    Some(KeyState {
        term,
        notes: notes::of_holders(stored_notes.as_str().unwrap_or_default(), &state.value),
        unknown_format,
        ..with_mark(state, done.as_str()?, now)
    })
}

/// Adds the completion mark in `text` to `state`, unless the mark's date is implausibly far ahead of `now`.
pub(super) fn with_mark(state: KeyState, text: &str, now: SystemTime) -> KeyState {
    let mark = parse_mark(text).filter(|mark| mark.is_plausible(now));
    KeyState {
        done_until: mark.and_then(|mark| period::moment(mark.end_ms)),
        mark,
        ..state
    }
}

/// Parses a completion mark: `END:LENGTH` of its period, in milliseconds. `None` for any other text.
pub(crate) fn parse_mark(text: &str) -> Option<DoneMark> {
    let (end, length) = text.split_once(TEXT_MARK_SEPARATOR)?;
    Some(DoneMark {
        end_ms: end.parse().ok()?,
        length_ms: length.parse().ok()?,
    })
}

/// Classifies the string in a lock's key: an owner token, a group of readers or permits, or foreign text, of which 64
/// bytes are kept.
fn parse_value(text: &Value, remaining: Option<Duration>) -> Option<KeyValue> {
    let Value::Text(bytes) = text else { return None };
    let known = text.as_str().and_then(|text| {
        let owner = OwnerToken::from_value(text).map(KeyValue::Owner);
        owner.or_else(|| parse_group(text, remaining?))
    });
    Some(
        known.unwrap_or_else(|| {
            KeyValue::Other(String::from_utf8_lossy(&bytes[..bytes.len().min(64)]).into())
        }),
    )
}

/// Parses the value of a lock that readers or semaphore permits share, and drops the expired entries.
///
/// Entries store their expiry in the node's clock, which is not known here. But the key expires together with its last
/// entry (B2), so the key's `remaining` time gives that of every entry.
fn parse_group(text: &str, remaining: Duration) -> Option<KeyValue> {
    let entries = text.strip_prefix(GROUP_HEADER)?.strip_prefix(' ')?;
    let entries = entries.split(' ').map(parse_group_entry);
    let entries: Vec<(OwnerToken, Share, u64)> = entries.collect::<Option<_>>()?;
    let latest = entries.iter().map(|(.., expires)| *expires).max()?;
    let live = entries.into_iter().filter_map(|(owner, share, expires)| {
        let remaining = remaining.checked_sub(Duration::from_millis(latest - expires))?;
        Some(GroupEntry {
            owner,
            share,
            remaining,
        })
    });
    Some(KeyValue::Group(live.collect()))
}

/// Parses `OWNER:SHARE:EXPIRY`.
fn parse_group_entry(entry: &str) -> Option<(OwnerToken, Share, u64)> {
    let (owner, rest) = entry.split_once(':')?;
    let (share, expires) = rest.split_once(':')?;
    Some((
        OwnerToken::from_value(owner)?,
        Share::read(share)?,
        expires.parse().ok()?,
    ))
}

/// Parses a reply to `PTTL`. `Some(None)` for a key that is missing or never expires; `None` if the reply is not a
/// number.
fn parse_pttl(pttl: &Value) -> Option<Option<Duration>> {
    let millis = pttl.as_i64()?;
    Some(u64::try_from(millis).ok().map(Duration::from_millis))
}

fn malformed_reply() -> Fault {
    Fault::protocol("a malformed reply to the inspection of a lock")
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    fn text(text: &str) -> Value {
        Value::Text(text.as_bytes().into())
    }

    #[test]
    fn parses_key_states() {
        let owner = OwnerToken::random();
        let ms = |millis| Some(Duration::from_millis(millis));
        for (entries, expected) in [
            (
                [
                    Value::Integer(0),
                    text(""),
                    Value::Integer(-2),
                    text(""),
                    Value::Integer(-2),
                    text("5000:1000"),
                ],
                KeyState {
                    done_until: Some(UNIX_EPOCH + Duration::from_secs(5)),
                    mark: Some(DoneMark {
                        end_ms: 5_000,
                        length_ms: 1_000,
                    }),
                    ..KeyState::new(KeyValue::Free, None, None)
                },
            ),
            (
                [
                    Value::Integer(1),
                    text(&owner.value()),
                    Value::Integer(5),
                    text("17"),
                    Value::Integer(-1),
                    // A job that is recorded as done until the year 9999 is implausible, so that value is ignored.
                    text("253402300799000:1000"),
                ],
                KeyState::new(KeyValue::Owner(owner), ms(5), Some(Counter::new(Some(17), None))),
            ),
            (
                [
                    Value::Integer(1),
                    text("me"),
                    Value::Integer(-1),
                    text("?"),
                    Value::Integer(9),
                    text("x"),
                ],
                KeyState {
                    unknown_format: vec!["k#fence".into()],
                    ..KeyState::new(
                        KeyValue::Other("me".into()),
                        None,
                        Some(Counter::new(None, ms(9))),
                    )
                },
            ),
            (
                [
                    Value::Integer(2),
                    text(""),
                    Value::Integer(-1),
                    text(""),
                    Value::Integer(-2),
                    text("18446744073709551615:1000"),
                ],
                KeyState::new(KeyValue::WrongType, None, None),
            ),
        ] {
            let entries = [&entries[..], &[text(""), Value::Integer(0), text("")]].concat();
            assert_eq!(
                parse_state("", "k", &entries, SystemTime::now()),
                Some(expected),
                "{entries:?}"
            );
        }
        let mut short = vec![Value::Integer(0), text("")];
        assert_eq!(parse_state("", "k", &short, SystemTime::now()), None);
        short.extend([
            text("x"),
            text(""),
            text(""),
            text(""),
            text(""),
            Value::Integer(0),
            text(""),
        ]);
        assert_eq!(parse_state("", "k", &short, SystemTime::now()), None);
    }

    #[test]
    fn counter_is_larger_of_key_and_cell() {
        let state = |key: &str, cell: Value| {
            let (free, missing) = (Value::Integer(0), Value::Integer(-2));
            let entries = [
                free,
                text(""),
                missing,
                text(key),
                Value::Integer(9),
                text(""),
                text(""),
                cell,
                text(""),
            ];
            parse_state("p:", "p:k", &entries, SystemTime::now()).unwrap()
        };
        for (key, cell, expected) in [
            ("", 0, None),
            ("", 5, Some((Some(5), true, false))),
            ("4", 5, Some((Some(5), true, true))),
            ("5", 5, Some((Some(5), false, true))),
            ("6", 5, Some((Some(6), false, true))),
            ("?", 5, Some((None, false, true))),
        ] {
            let counter = state(key, Value::Integer(cell)).counter;
            let found = counter.map(|counter| (counter.value, counter.is_shared, counter.has_key));
            assert_eq!(found, expected, "{key:?} {cell}");
        }
        let unreadable = state("6", text("?"));
        assert_eq!(unreadable.counter.unwrap().value, None);
        assert_eq!(
            unreadable.unknown_format,
            [Arc::<str>::from("p:#counters:1#views")]
        );
    }
}
