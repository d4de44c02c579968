//! Stores, reads, copies and deletes the records of scheduled jobs on one node. `docs/design/encodings.md` has
//! their format.

use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{BoxFuture, FutureExt, ready};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::node::job_record::{JobRecord, RecordCopy, RunEnd, StoredJob};
use crate::node::{Fault, OwnerToken};
use crate::options::JOB_SUFFIX;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::scripts::{READ_JOBS, STORE_JOB};
use crate::redis::wire::resp::{self, Value};
use crate::schedule::period;
use crate::schedule::recurrence::Recurrence;

/// The characters that are percent-encoded in the names of hosts, runs and zones.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

// The optional fields. They follow the host, where readers that do not know them ignore them.
const NAME_FIELD: &str = "name=";
const OVERDUE_AFTER_FIELD: &str = "overdue_after=";
const TIME_LIMIT_FIELD: &str = "lost=max_hold";

/// Returns the key of the record of the job whose lock has this key.
pub(crate) fn key(lock: &str) -> String {
    [lock, JOB_SUFFIX].concat()
}

/// Sends the report of a run at once, ahead of all later requests on the connection. The future only tells
/// the node's answer.
pub(crate) fn store(
    pipeline: Arc<Pipeline>,
    key: String,
    record: &JobRecord,
) -> BoxFuture<'static, Result<(), Fault>> {
    let life = life(record).as_millis();
    // The script goes by its text, because nobody would be there to repeat the call after `NOSCRIPT`.
    let command = STORE_JOB.by_text(&[key], &[encode(record), life.to_string()]);
    let mut answer = async move { pipeline.ask_one(command).await.map(drop) }.boxed();
    match (&mut answer).now_or_never() {
        Some(answer) => ready(answer).boxed(),
        None => answer,
    }
}

/// Returns how long a node keeps a new record. The record must outlast the longest pause, or the job would be
/// forgotten before it is overdue.
fn life(record: &JobRecord) -> Duration {
    let pause = record.overdue_after.unwrap_or_default();
    record.recurrence.record_life().saturating_add(pause)
}

/// Reads the records that have these keys.
pub(crate) async fn read(pipeline: &Pipeline, keys: &[String]) -> Result<Vec<StoredJob>, Fault> {
    let values = read_values(pipeline, keys, &[], keys.len()).await?;
    Ok(values.iter().map(|value| stored_job(value, decode)).collect())
}

/// Reads the records that have these keys, to copy them to other nodes.
pub(crate) async fn export(
    pipeline: &Pipeline,
    keys: &[String],
) -> Result<Vec<StoredJob<RecordCopy>>, Fault> {
    let values = read_values(pipeline, keys, &["with expiries".to_owned()], 2 * keys.len()).await?;
    let (texts, expiries) = values.split_at(keys.len());
    let copies = texts.iter().zip(expiries).map(|(value, expiry)| {
        let remaining_ms = expiry.as_i64().ok_or_else(malformed_reply)?;
        Ok(stored_job(value, |text| {
            let record = decode(text)?;
            // A record whose expiry was removed by hand has a negative time, and its copy expires as usual.
            // `SET` refuses a time of zero.
            let remaining =
                u64::try_from(remaining_ms).map_or(life(&record), |ms| Duration::from_millis(ms.max(1)));
            Some(RecordCopy {
                text: text.to_owned(),
                remaining,
            })
        }))
    });
    copies.collect()
}

/// Merges another node's copy into the record that has this key. Returns whether the record has changed.
pub(crate) async fn import(pipeline: &Pipeline, key: String, copy: RecordCopy) -> Result<bool, Fault> {
    let arguments = [copy.text, copy.remaining.as_millis().to_string()];
    let answer = pipeline.run_script(&STORE_JOB, &[key], &arguments).await?;
    Ok(answer.as_i64().ok_or_else(malformed_reply)? > 0)
}

/// Runs `read_jobs.lua`, and returns the `count` values that follow its leading zero.
async fn read_values(
    pipeline: &Pipeline,
    keys: &[String],
    arguments: &[String],
    count: usize,
) -> Result<Vec<Value>, Fault> {
    pipeline.check_readable()?;
    match pipeline.run_script(&READ_JOBS, keys, arguments).await? {
        Value::List(values) if values.len() == count + 1 => Ok(values.into_iter().skip(1).collect()),
        _ => Err(malformed_reply()),
    }
}

fn stored_job<R>(value: &Value, decode: impl FnOnce(&str) -> Option<R>) -> StoredJob<R> {
    match value {
        Value::Nil => StoredJob::Missing,
        value => match value.as_str().and_then(decode) {
            Some(record) => StoredJob::Record(Box::new(record)),
            None => StoredJob::Unreadable,
        },
    }
}

/// Deletes the record that has this key. Returns whether there was one.
pub(crate) async fn delete(pipeline: &Pipeline, key: &str) -> Result<bool, Fault> {
    let answer = pipeline.ask_one(resp::command(&["DEL", key])).await?;
    Ok(answer.as_i64().ok_or_else(malformed_reply)? > 0)
}

fn malformed_reply() -> Fault {
    Fault::protocol("a malformed reply about the records of jobs")
}

fn encode(record: &JobRecord) -> String {
    let millis = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let escaped = |text: &str| utf8_percent_encode(text, ESCAPED).to_string();
    let recurrence = &record.recurrence;
    let mut fields = vec![
        "1".to_owned(),
        millis(record.first_start).to_string(),
        record.last_success.map_or(0, millis).to_string(),
        record.order.to_string(),
        record.end.map_or(0, |(ended, _)| millis(ended)).to_string(),
        match record.end {
            None => "-".to_owned(),
            Some((_, RunEnd::Succeeded)) => "done".to_owned(),
            Some((_, RunEnd::Lost | RunEnd::TimeLimit)) => "lost".to_owned(),
            Some((_, RunEnd::Exited(code))) => code.to_string(),
        },
        millis(record.started).to_string(),
        record.owner.value(),
        record.max_attempts.map_or(0, NonZeroU8::get).to_string(),
        recurrence.kind(),
        millis(record.invoked).to_string(),
        escaped(recurrence.zone().iana_name().unwrap_or("-")),
        recurrence.offset_at(record.invoked).to_string(),
        escaped(&record.host),
    ];
    if let Some(name) = &record.name {
        fields.push(format!("{NAME_FIELD}{}", escaped(name)));
    }
    if let Some(overdue_after) = record.overdue_after {
        fields.push(format!("{OVERDUE_AFTER_FIELD}{}", overdue_after.as_millis()));
    }
    if matches!(record.end, Some((_, RunEnd::TimeLimit))) {
        fields.push(TIME_LIMIT_FIELD.to_owned());
    }
    fields.join(" ")
}

/// Returns `None` for a value of an unknown format. Ignores further fields, which a later release may add.
fn decode(text: &str) -> Option<JobRecord> {
    let time = |millis: &str| period::moment(millis.parse().ok()?);
    let unescaped = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let mut fields = text.strip_prefix("1 ")?.split(' ');
    let first_start = time(fields.next()?)?;
    let last_success = Some(time(fields.next()?)?).filter(|time| *time != UNIX_EPOCH);
    let order = fields.next()?.parse().ok()?;
    let ended = time(fields.next()?)?;
    let outcome = fields.next()?;
    let started = time(fields.next()?)?;
    let owner = OwnerToken::from_value(fields.next()?)?;
    let max_attempts = NonZeroU8::new(fields.next()?.parse().ok()?);
    let kind = fields.next()?;
    let invoked = time(fields.next()?)?;
    let zone = unescaped(fields.next()?);
    let recurrence = Recurrence::restore(kind, &zone, fields.next()?.parse().ok()?, invoked)?;
    let host = unescaped(fields.next()?);
    let optional = Vec::from_iter(fields);
    let value_of = |name: &str| optional.iter().find_map(|field| field.strip_prefix(name));
    let overdue_after_ms = value_of(OVERDUE_AFTER_FIELD).and_then(|millis| millis.parse().ok());
    let end = match outcome {
        "-" => None,
        "done" => Some(RunEnd::Succeeded),
        "lost" if optional.contains(&TIME_LIMIT_FIELD) => Some(RunEnd::TimeLimit),
        "lost" => Some(RunEnd::Lost),
        code => Some(RunEnd::Exited(code.parse().ok()?)),
    };
    Some(JobRecord {
        first_start,
        last_success,
        period: recurrence.containing(invoked)?,
        recurrence,
        host,
        name: value_of(NAME_FIELD).map(unescaped),
        overdue_after: overdue_after_ms.map(Duration::from_millis),
        started,
        end: end.map(|end| (ended, end)),
        max_attempts,
        invoked,
        order,
        owner,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The format is stored, so every later release must read this text.
    const RECORD: &str = "1 1799287440000 1799287560000 1799373840000123 1799373845000 1 1799373840000 \
                          01a2f3c4-5d6e-7f80-9123-456789abcdef 3 day 1799373839000 Europe/Berlin 3600 web%202%25";

    #[test]
    fn record_round_trips() {
        let record = decode(RECORD).unwrap();
        assert_eq!(record.host, "web 2%");
        assert_eq!(record.period.to_string(), "2027-01-08");
        assert_eq!(record.end.unwrap().1, RunEnd::Exited(1));
        assert_eq!(encode(&record), RECORD);
        assert_eq!(encode(&decode(&format!("{RECORD} later")).unwrap()), RECORD);
    }

    #[test]
    fn optional_fields_round_trip() {
        let lost = RECORD.replacen(" 1 ", " lost ", 1);
        assert_eq!(decode(&lost).unwrap().end.unwrap().1, RunEnd::Lost);
        let text = format!("{lost} name=west%20lost=max_hold overdue_after=97200000 lost=max_hold");
        let record = decode(&text).unwrap();
        assert_eq!(record.name.as_deref(), Some("west lost=max_hold"));
        assert_eq!(record.overdue_after, Some(Duration::from_hours(27)));
        assert_eq!(record.end.unwrap().1, RunEnd::TimeLimit);
        assert_eq!(encode(&record), text);

        let unknown = format!("{lost} later overdue_after=soon lost=otherwise");
        assert_eq!(encode(&decode(&unknown).unwrap()), lost);
    }

    #[test]
    fn damaged_records_are_unreadable() {
        for (part, damaged) in [
            ("1 1799287440000", "2 1799287440000"),
            ("1799287560000", "99999999999999999"),
            (" 1 ", " 256 "),
            ("day", "0s"),
            ("day", "18446744073709551615s"),
            ("1799373839000", "253402300799999"),
            ("3600", "999999"),
            (" web%202%25", ""),
        ] {
            assert!(decode(&RECORD.replacen(part, damaged, 1)).is_none(), "{damaged}");
        }
    }
}
