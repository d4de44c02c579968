//! Reads the state of locks on a node, and lists its keys (H4). Deletes implausibly high counters (F5).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::node::{Counter, Fault, GroupEntry, KeyPage, KeyState, KeyValue, OwnerToken};
use crate::options::{COUNTER_SUFFIX, DONE_SUFFIX, TERM_SUFFIX};
use crate::protocol::group::Share;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::scripts::INSPECT;
use crate::redis::scripts::marks::backup_key;
use crate::redis::wire::fault;
use crate::redis::wire::resp::{self, Value};
use crate::schedule::period::{self, DoneMark};

/// Deletes the counter `KEYS[1]` if it is `ARGV[1]` or more. Data of another format stays.
const DELETE_COUNTER: &str = "\
    local count = tonumber((redis.call('GET', KEYS[1]) or ''):match('^%d+$') or '0') \
    return count >= tonumber(ARGV[1]) and redis.call('DEL', KEYS[1]) or 0";
/// The script's word for data that it cannot read.
const UNKNOWN: &str = "?";
/// Stands for the value of a lock that another library keeps as a hash, or as another type.
const NO_STRING: &str = "(not a string)";
const ENTRIES: usize = 7;
/// The size of a page, approximately: reading it takes the server well below a tenth of a millisecond.
const PAGE: &str = "64";

/// Reads the state of each key.
pub(crate) async fn inspect(
    pipeline: &Pipeline,
    prefix: &str,
    keys: &[Arc<str>],
) -> Result<Vec<KeyState>, Fault> {
    pipeline.check_readable()?;
    let names: Vec<String> = keys.iter().map(|key| key.to_string()).collect();
    let backups = Vec::from_iter(
        keys.iter()
            .map(|key| backup_key(prefix, &format!("{key}{DONE_SUFFIX}"))),
    );
    states(
        keys,
        pipeline.ask_one(resp::eval(INSPECT, &names, &backups)).await?,
        crate::sys::host::wall_time(),
    )
}

/// Decodes the script's answer for these keys. `now` tells which marks are plausible.
pub(crate) fn states(keys: &[Arc<str>], answer: Value, now: SystemTime) -> Result<Vec<KeyState>, Fault> {
    let Value::List(entries) = answer else {
        return Err(nonsense());
    };
    entries
        .chunks(ENTRIES)
        .enumerate()
        .map(|(number, entries)| {
            keys.get(number)
                .and_then(|key| state(key, entries, now))
                .ok_or_else(nonsense)
        })
        .collect()
}

/// Deletes a lock's counter if it is `least` or more. Returns whether it was deleted.
pub(crate) async fn delete_counter(pipeline: &Pipeline, key: &str, least: u64) -> Result<bool, Fault> {
    let command = resp::eval(
        DELETE_COUNTER,
        &[format!("{key}{COUNTER_SUFFIX}")],
        &[least.to_string()],
    );
    let deleted = pipeline.ask_one(command).await?.as_i64().ok_or_else(nonsense)?;
    Ok(deleted > 0)
}

/// Lists one page of the keys that match a pattern.
pub(crate) async fn scan(pipeline: &Pipeline, pattern: &str, from: u64) -> Result<KeyPage, Fault> {
    pipeline.check_readable()?;
    let from = from.to_string();
    let command = resp::command(&["SCAN", &from, "MATCH", pattern, "COUNT", PAGE]);
    let Value::List(answer) = pipeline.ask_one(command).await.map_err(fault::of_scan)? else {
        return Err(nonsense());
    };
    let [cursor, Value::List(keys)] = &answer[..] else {
        return Err(nonsense());
    };
    let next: u64 = cursor
        .as_str()
        .and_then(|text| text.parse().ok())
        .ok_or_else(nonsense)?;
    // No lock has a name that is not UTF-8.
    let keys = keys.iter().filter_map(Value::as_str).map(Arc::from).collect();
    Ok(KeyPage::new(keys, Some(next).filter(|next| *next != 0)))
}

fn state(key: &str, entries: &[Value], now: SystemTime) -> Option<KeyState> {
    let [kind, text, remaining, counter, counter_remaining, done, term] = entries else {
        return None;
    };
    let beside = [
        (counter, COUNTER_SUFFIX),
        (done, DONE_SUFFIX),
        (term, TERM_SUFFIX),
    ];
    let unknown = beside
        .into_iter()
        .filter(|(value, _)| value.as_str() == Some(UNKNOWN));
    let unknown_format = unknown
        .map(|(_, suffix)| format!("{key}{suffix}").into())
        .collect();
    let value = match kind.as_i64()? {
        0 => KeyValue::Free,
        1 => value(text, lifetime(remaining)?)?,
        // As in lock.lua, the expiry tells another library's lock from data.
        2 if lifetime(remaining)?.is_some() => KeyValue::Other(NO_STRING.into()),
        2 => KeyValue::WrongType,
        _ => return None,
    };
    let counter = match counter.as_str()? {
        "" => None,
        count => Some(Counter::new(count.parse().ok(), lifetime(counter_remaining)?)),
    };
    let done_until = mark(done.as_str()?)
        .filter(|mark| mark.is_plausible(now))
        .and_then(|mark| period::moment(mark.end_ms));
    let state = KeyState::new(value, lifetime(remaining)?, counter);
    let term = term.as_str()?.parse().ok();
    Some(KeyState {
        done_until,
        term,
        unknown_format,
        ..state
    })
}

/// Reads the mark of a period. `None` for other text.
pub(crate) fn mark(text: &str) -> Option<DoneMark> {
    let (end, length) = text.split_once(':')?;
    Some(DoneMark {
        end_ms: end.parse().ok()?,
        length_ms: length.parse().ok()?,
    })
}

fn value(text: &Value, remaining: Option<Duration>) -> Option<KeyValue> {
    let Value::Text(bytes) = text else { return None };
    let other = || KeyValue::Other(String::from_utf8_lossy(&bytes[..bytes.len().min(64)]).into());
    let known = text.as_str().and_then(|text| {
        let owner = OwnerToken::from_value(text).map(KeyValue::Owner);
        owner.or_else(|| group(text, remaining?))
    });
    Some(known.unwrap_or_else(other))
}

/// Reads a group, without its expired entries. Its key lives as long as the last entry (B2), which stands in for the node's clock.
fn group(text: &str, remaining: Duration) -> Option<KeyValue> {
    let entry = |entry: &str| {
        let (owner, rest) = entry.split_once(':')?;
        let (share, expires) = rest.split_once(':')?;
        Some((
            OwnerToken::from_value(owner)?,
            Share::read(share)?,
            expires.parse().ok()?,
        ))
    };
    let entries = text.strip_prefix("v2 group ")?.split(' ').map(entry);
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

/// Returns the time of a PTTL. `Some(None)` for a key that never expires, or is missing.
fn lifetime(pttl: &Value) -> Option<Option<Duration>> {
    let millis = pttl.as_i64()?;
    Some(u64::try_from(millis).ok().map(Duration::from_millis))
}

fn nonsense() -> Fault {
    Fault::Protocol {
        detail: "not an answer to an inspection".into(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    fn text(text: &str) -> Value {
        Value::Text(text.into())
    }

    #[test]
    fn keys_are_read_as_they_are() {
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
                    // No clock is so far ahead.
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
            let entries = [&entries[..], &[text("")]].concat();
            assert_eq!(
                state("k", &entries, SystemTime::now()),
                Some(expected),
                "{entries:?}"
            );
        }
        let mut short = vec![Value::Integer(0), text("")];
        assert_eq!(state("k", &short, SystemTime::now()), None);
        short.extend([text("x"), text(""), text(""), text(""), text("")]);
        assert_eq!(state("k", &short, SystemTime::now()), None);
    }
}
