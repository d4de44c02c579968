//! Decodes the lock script's return value into a [`Reply`] or a [`Fault`] for each request. The top of `lock.lua` describes the format.

use std::time::Duration;

use super::lock::{Item, Target};
use super::queue;
use crate::node::{Action, Fault, LONGEST_TURN, OwnerToken, Reply, Request};
use crate::protocol::group::Barrier;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::token::FencingToken;
use crate::redis::wire::fault;
use crate::redis::wire::resp::Value;
use crate::schedule::period::DoneMark;

// The script's status codes. NOTIFIED cannot be mistaken for a fencing counter of 1: no request can return both.
const NOTIFIED: i64 = 1;
const DONE: i64 = 0;
const TOO_LATE: i64 = -1;
const MISSING: i64 = -2;
const FOREIGN: i64 = -3;
pub(crate) const OTHER_INCARNATION: i64 = -4;
const TOO_EARLY: i64 = -5;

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
        return Err(Fault::protocol(format!("{} instead of a list", answer.kind())));
    };
    // If any request made the script read the time, the time is the last entry.
    let has_time = items.clone().any(|item| item.is_timed());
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
    let replies = entries
        .into_iter()
        .zip(items)
        .map(|(entry, item)| match (entry, node_time) {
            (Value::Integer(TOO_EARLY), Some(now)) => Err(target
                .too_early(item.guard, item.earliest(target), now)
                .unwrap_or_else(|| {
                    Fault::protocol("the script reported a restart guard that has already ended")
                })),
            (entry, _) => reply_of(entry, item.request),
        })
        .collect();
    Ok(Answer { replies, node_time })
}

fn reply_of(entry: Value, request: &Request) -> Result<Reply, Fault> {
    let (sets_key, has_counter) = match request.action {
        Action::Acquire { fencing, .. } => (true, fencing.is_some()),
        Action::Heal { fencing, .. } => (true, fencing.is_some()),
        _ => (false, false),
    };
    let needs_key = !sets_key && !matches!(request.action, Action::Announce(_));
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
        (Value::Integer(TOO_LATE), action) if sets_key || matches!(action, Action::Extend { .. }) => {
            Err(Fault::TooLate)
        }
        (Value::Integer(DONE), _) if sets_key && !has_counter => Ok(Reply::Granted { counter: None }),
        // The key existed at the SET, but had expired by the GET.
        (Value::Integer(MISSING), _) if sets_key => Ok(Reply::Held {
            remaining: Some(Duration::ZERO),
            holder: None,
        }),
        (Value::List(held), _) if sets_key => match held.as_slice() {
            [Value::Integer(counter), Value::Integer(limit)] if request.share.is_some() => {
                Ok(Reply::Joined {
                    counter: has_counter.then(|| counter_of(*counter)).transpose()?,
                    other_limit: u16::try_from(*limit).unwrap_or(u16::MAX),
                })
            }
            [
                Value::Text(tag),
                Value::Integer(ahead),
                Value::Integer(flags),
                rest @ ..,
            ] if tag == b"q" => {
                let (remaining, holder, by) = refusal(rest)?;
                let place = queue::place(*ahead, *flags);
                Ok(Reply::Queued {
                    remaining,
                    holder,
                    by,
                    place,
                })
            }
            held => Ok(match refusal(held)? {
                (remaining, holder, Some(by)) => Reply::Barred {
                    remaining,
                    holder,
                    by,
                },
                (remaining, holder, None) => Reply::Held { remaining, holder },
            }),
        },
        (Value::List(passed), Action::Release { .. }) => match passed[..] {
            [
                Value::Integer(code @ (DONE | NOTIFIED)),
                Value::Integer(after @ 0..),
            ] => Ok(Reply::PassedOn {
                notified: code == NOTIFIED,
                check_after: (after > 0).then(|| Duration::from_millis(after as u64).min(LONGEST_TURN)),
            }),
            _ => Err(Fault::protocol("a malformed reply to a release")),
        },
        (Value::Integer(number), _) if has_counter => counter_of(number).map(|counter| Reply::Granted {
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
            _ => Err(Fault::protocol("a malformed completion mark")),
        },
        (Value::Integer(MISSING), _) if needs_key => Ok(Reply::Missing),
        (Value::Integer(FOREIGN), _) if needs_key => Ok(Reply::Foreign),
        (Value::Integer(number), Action::Raise { .. }) => {
            counter_of(number).map(|counter| Reply::Raised { counter })
        }
        (other, action) => Err(Fault::protocol(format!(
            "{} in answer to {action:?}",
            other.kind()
        ))),
    }
}

/// A refusal's remaining time, the holder, and the reason that `group.lua` has given, if any.
type Refusal = (Option<Duration>, Option<OwnerToken>, Option<Barrier>);

fn refusal(fields: &[Value]) -> Result<Refusal, Fault> {
    let [Value::Integer(left), holder, why @ ..] = fields else {
        return Err(Fault::protocol(
            "a held key without its remaining time and its holder",
        ));
    };
    let by = barrier(why);
    if by.is_none() && !why.is_empty() {
        return Err(Fault::protocol("a refusal for an unknown reason"));
    }
    // PTTL returns -1 for a key without an expiry, and -2 if the key has expired in the meantime.
    let remaining = (*left != -1).then(|| Duration::from_millis(u64::try_from(*left).unwrap_or(0)));
    Ok((remaining, holder.as_str().and_then(OwnerToken::from_value), by))
}

/// Decodes why `group.lua` refused a request on a read-write lock or a semaphore.
fn barrier(why: &[Value]) -> Option<Barrier> {
    Some(match why {
        [Value::Integer(1)] => Barrier::Readers,
        [Value::Integer(2)] => Barrier::Reservation,
        [Value::Integer(3), Value::Integer(free)] => Barrier::Permit {
            next_free: u16::try_from(*free).ok(),
        },
        [Value::Integer(4)] => Barrier::Semaphore,
        [Value::Integer(5)] => Barrier::Lock,
        [Value::Integer(6)] => Barrier::TooManyReaders,
        _ => return None,
    })
}

/// Reads a counter. Fails if it is out of range, so that no token is issued from it (F6).
fn counter_of(number: i64) -> Result<FencingToken, Fault> {
    FencingToken::try_from(number)
        .map_err(|error| Fault::protocol(format!("fencing counter {number}: {error}")))
}
