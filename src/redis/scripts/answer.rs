//! Decodes the lock script's return value into an [`Outcome`] or a [`Fault`] for each request. The top of `lock.lua` describes the format.

use std::time::Duration;

use super::lock::{Item, Target};
use super::names::{
    self, ANSWER_DONE, ANSWER_FOREIGN, ANSWER_MISSING, ANSWER_NOTIFIED, ANSWER_OTHER_INCARNATION,
    ANSWER_TOO_EARLY, ANSWER_TOO_LATE,
};
use super::queue;
use crate::node::{Fault, LONGEST_TURN, OwnerToken, QueuePlace};
use crate::protocol::group::RefusalReason;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::token::FencingToken;
use crate::redis::wire::fault;
use crate::redis::wire::resp::Value;
use crate::request::{Answer, Operation, Outcome, Refusal, Request, WaitersLeft};
use crate::schedule::period::DoneMark;

/// The script's return value: an answer for each request, and the node's time in microseconds if the script has read it.
#[derive(Debug)]
pub(crate) struct Decoded {
    pub(crate) answers: Vec<Answer>,
    pub(crate) node_time: Option<i64>,
}

/// Decodes the script's answer to `items`. A malformed answer is a fault of the node.
pub(crate) fn read<'a>(
    answer: Value,
    target: &Target,
    items: impl ExactSizeIterator<Item = Item<'a>> + Clone,
) -> Result<Decoded, Fault> {
    let Value::List(mut entries) = answer else {
        return Err(Fault::protocol(format!("{} instead of a list", answer.kind())));
    };
    // If any request has a TTL, the script has read the node's time to check the request's deadline, and appends that time as the last
    // entry.
    let has_time = items.clone().any(|item| item.request.key_ttl().is_some());
    if entries.len() != items.len() + usize::from(has_time) {
        let count = entries.len();
        return Err(Fault::protocol(format!(
            "{count} entries for {} requests",
            items.len()
        )));
    }
    let node_time = match entries.pop_if(|_| has_time) {
        Some(Value::Integer(time)) => Some(time),
        Some(other) => return Err(Fault::protocol(format!("{} instead of the time", other.kind()))),
        None => None,
    };
    let answers = entries
        .into_iter()
        .zip(items)
        .map(|(entry, item)| match (entry, node_time) {
            (Value::Integer(ANSWER_TOO_EARLY), Some(now)) => Err(target
                .too_early(item.guard, item.earliest(target), now)
                .unwrap_or_else(|| {
                    Fault::protocol("the script reported a restart guard that has already ended")
                })),
            (entry, _) => decode_answer(entry, item.request),
        })
        .collect();
    Ok(Decoded { answers, node_time })
}

fn decode_answer(entry: Value, request: &Request) -> Answer {
    let outcome = match &entry {
        Value::Text(error) => {
            let text = String::from_utf8_lossy(error);
            return Err(
                match text.strip_prefix(names::ERROR_VIEW).and_then(AgreedView::decode) {
                    Some(view) => Fault::OtherView(view.into()),
                    None => fault::from_message(&text),
                },
            );
        }
        Value::Integer(ANSWER_OTHER_INCARNATION) if !request.is_unconditional() => {
            return Err(Fault::OtherMemory);
        }
        Value::Integer(ANSWER_TOO_LATE) if request.key_ttl().is_some() => return Err(Fault::TooLate),
        _ if request.is_write() => outcome_of_write(&entry, request)?,
        Value::Integer(number) => outcome_of_number(*number, &request.operation)?,
        Value::List(fields) => outcome_of_list(fields, &request.operation),
        _ => None,
    };
    outcome.ok_or_else(|| Fault::protocol(format!("{} is no answer to this request", entry.kind())))
}

/// Decodes the answer to an acquire, a repair or a waiting writer's reservation. Returns `None` if `entry` is no valid answer to those.
fn outcome_of_write(entry: &Value, request: &Request) -> Result<Option<Outcome>, Fault> {
    let has_counter = request.counting().is_some();
    let counter = |number| has_counter.then(|| parse_counter(number)).transpose();
    Ok(Some(match entry {
        // The key existed at the SET, but had expired by the GET.
        Value::Integer(ANSWER_MISSING) => Outcome::Refused(Refusal {
            remaining: Some(Duration::ZERO),
            ..Refusal::default()
        }),
        Value::Integer(number) if has_counter || *number == ANSWER_DONE => {
            Outcome::granted(counter(*number)?)
        }
        Value::List(fields) => match &fields[..] {
            [Value::Integer(number), Value::Integer(limit)] if request.share().is_some() => {
                Outcome::Granted {
                    counter: counter(*number)?,
                    other_limit: Some(u16::try_from(*limit).unwrap_or(u16::MAX)),
                }
            }
            [
                Value::Text(tag),
                Value::Integer(ahead),
                Value::Integer(flags),
                rest @ ..,
            ] => {
                let (nonce, rest) = match (&tag[..], rest) {
                    ([names::TAG_QUEUED], _) => (None, rest),
                    ([names::TAG_PARKED], [nonce, rest @ ..]) => (nonce.as_str(), rest),
                    _ => return Ok(None),
                };
                Outcome::Refused(refusal(rest, Some(queue::place(*ahead, *flags, nonce)))?)
            }
            fields => Outcome::Refused(refusal(fields, None)?),
        },
        _ => return Ok(None),
    }))
}

fn outcome_of_number(number: i64, operation: &Operation) -> Result<Option<Outcome>, Fault> {
    Ok(Some(match (operation, number) {
        (Operation::CheckIncarnation, ANSWER_DONE | ANSWER_MISSING | ANSWER_FOREIGN) => {
            Outcome::IncarnationUnchanged
        }
        (Operation::Announce(_) | Operation::Proclaim { .. }, ANSWER_DONE | ANSWER_NOTIFIED) => {
            Outcome::Published
        }
        (Operation::Announce(_), _) => return Ok(None),
        (_, ANSWER_MISSING) => Outcome::Missing,
        (_, ANSWER_FOREIGN) => Outcome::Foreign,
        (Operation::Raise { .. }, _) => Outcome::Raised {
            counter: parse_counter(number)?,
        },
        (Operation::Extend { .. }, ANSWER_DONE) => Outcome::Extended,
        (Operation::Mark { .. }, ANSWER_DONE) => Outcome::Mark(None),
        _ => return Ok(outcome_with_waiters(number, None, operation)),
    }))
}

fn outcome_of_list(fields: &[Value], operation: &Operation) -> Option<Outcome> {
    let [Value::Integer(first), Value::Integer(second)] = *fields else {
        return None;
    };
    let (first_unsigned, second) = (u64::try_from(first).ok()?, u64::try_from(second).ok()?);
    match operation {
        Operation::CheckIncarnation => Some(Outcome::IncarnationUnchanged),
        Operation::Mark { .. } if first > 0 && second > 0 => Some(Outcome::Mark(Some(DoneMark {
            end_ms: first_unsigned,
            length_ms: second,
        }))),
        _ => {
            let check_after = (second > 0).then(|| Duration::from_millis(second).min(LONGEST_TURN));
            outcome_with_waiters(first, Some(WaitersLeft { check_after }), operation)
        }
    }
}

/// Decodes the success of an operation that may wake waiters.
fn outcome_with_waiters(code: i64, waiters: Option<WaitersLeft>, operation: &Operation) -> Option<Outcome> {
    match (operation, code) {
        (Operation::Release { .. } | Operation::Delete(_), ANSWER_DONE | ANSWER_NOTIFIED) => {
            Some(Outcome::Released {
                notified: code == ANSWER_NOTIFIED,
                waiters,
            })
        }
        (Operation::ChangeQueue(_), ANSWER_DONE | ANSWER_NOTIFIED) => Some(Outcome::QueueChanged(waiters)),
        (Operation::SendControlMessage { .. }, ANSWER_DONE | ANSWER_NOTIFIED) => Some(Outcome::Published),
        _ => None,
    }
}

/// Decodes a refused write: the key's remaining TTL, its holder, and an optional reason. `place` is the caller's place in the queue.
fn refusal(fields: &[Value], place: Option<QueuePlace>) -> Result<Refusal, Fault> {
    let [Value::Integer(pttl), holder, reason_fields @ ..] = fields else {
        return Err(Fault::protocol(
            "a held key without its remaining time and its holder",
        ));
    };
    let refusal_reason = refusal_reason(reason_fields);
    if refusal_reason.is_none() && !reason_fields.is_empty() {
        return Err(Fault::protocol("a refusal for an unknown reason"));
    }
    // PTTL returns -1 for a key without an expiry, and -2 if the key has expired in the meantime.
    let remaining = (*pttl != -1).then(|| Duration::from_millis(u64::try_from(*pttl).unwrap_or(0)));
    let holder = holder.as_str().and_then(OwnerToken::from_value);
    Ok(Refusal {
        remaining,
        holder,
        refusal_reason,
        place,
    })
}

/// Decodes why `group.lua` refused a request on a read-write lock or a semaphore.
fn refusal_reason(reason_fields: &[Value]) -> Option<RefusalReason> {
    Some(match reason_fields {
        [Value::Integer(names::REASON_READERS)] => RefusalReason::Readers,
        [Value::Integer(names::REASON_RESERVATION)] => RefusalReason::Reservation,
        [Value::Integer(names::REASON_PERMIT), Value::Integer(free)] => RefusalReason::Permit {
            next_free: u16::try_from(*free).ok(),
        },
        [Value::Integer(names::REASON_SEMAPHORE)] => RefusalReason::Semaphore,
        [Value::Integer(names::REASON_LOCK)] => RefusalReason::Lock,
        [Value::Integer(names::REASON_TOO_MANY)] => RefusalReason::TooManyReaders,
        _ => return None,
    })
}

/// Converts a fencing counter. Fails unless it is above 0 and below 2^53, so that no invalid token is issued (F6).
fn parse_counter(number: i64) -> Result<FencingToken, Fault> {
    FencingToken::try_from(number)
        .map_err(|error| Fault::protocol(format!("fencing counter {number}: {error}")))
}
