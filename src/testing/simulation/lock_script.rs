//! Gives the mock and the tests the client's own encoders and decoders, so that they can run the lock script without a server or a
//! connection.
//!
//! A test creates a request, wraps it in an `Exchange`, encodes it with `arguments`, runs the script, and decodes the answer with `read`.
//!
//! Not part of the public interface.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio_util::bytes::BytesMut;

use super::reply::reply_of;
use super::request::{Action, Fencing, Request};
pub use crate::node::announcement::Announcement;
use crate::node::{ClientId, Fault, Listener, OwnerToken, Reply};
use crate::options::{CLIENT_SUFFIX, RECORD_SUFFIX};
use crate::protocol::group::Share;
use crate::protocol::set::acceptor::Acceptor;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::incarnation::{Continuity, Durability, IncarnationId, Process, Record};
use crate::protocol::set::restart_guard::Guard;
use crate::protocol::token::FencingToken;
use crate::redis::plain::{self, PlainResult};
use crate::redis::scripts::lock::{self, Item, Parking, Target};
use crate::redis::scripts::table::{Cell, table_key};
use crate::redis::scripts::{announcement, answer, names};
use crate::redis::wire::resp;
pub use crate::redis::wire::resp::Value;
pub use crate::request::key::KeyMachine;
use crate::request::{self, Acquire, Counting, Deletion, Encoded, Operation};

const PREFIX: &str = "quorlock:";

/// Returns the lock script as a server gets it.
pub fn text() -> &'static str {
    lock::Dialect::Standalone.script().text()
}

/// Returns Lua code with values in the place of the names that the scripts share with the client.
pub fn with_values(code: &str) -> String {
    names::replace_names(code)
}

/// The [incarnation](crate::docs::design::glossary) that a client expects of a server.
#[derive(Clone, Debug)]
pub struct Incarnation(Target, Guard);

impl Incarnation {
    /// Parses an [incarnation](crate::docs::design::glossary) record. `None` if the text is not one.
    ///
    /// For `heartbeat_period` after the incarnation's start, the server confirms no renewal, unless the request opts out of the
    /// [restart guard](crate::docs::design::glossary).
    pub fn of(record: &str, heartbeat_period: Duration) -> Option<Incarnation> {
        let record: Record = record.parse().ok()?;
        let guard = Guard {
            heartbeat_period,
            ..Guard::default()
        };
        Some(Incarnation(Target::new(PREFIX, 0, record), guard))
    }

    /// Returns the incarnation's ID.
    pub fn id(&self) -> IncarnationId {
        self.0.record.id
    }

    /// Returns the error if the node is still in its [restart guard](crate::docs::design::glossary) at `now`. `window` is the client's
    /// [guard window](crate::docs::design::glossary). `None` if the node grants locks.
    pub fn left_out(&self, window: Option<Duration>, now: i64) -> Option<Fault> {
        let Incarnation(target, guard) = self;
        target.too_early(guard, guard.locks_from(&target.record, window), now)
    }

    /// Returns the [incarnation](crate::docs::design::glossary) record after a restart at `now` that has lost no data. `run_id` names the
    /// new process.
    pub fn record_after_restart(&self, run_id: &str, now: i64) -> Option<String> {
        let process = Process {
            epoch: None,
            run_id: run_id.into(),
            former_master: None,
        };
        let Continuity::Resumed(resumed) = self.0.record.judge(&process, Durability::Full) else {
            return None;
        };
        let (head, tail) = resumed.split_at_timestamp();
        Some(format!("{head}{now:016}{tail}"))
    }
}

/// Returns the record of an [incarnation](crate::docs::design::glossary) that begins at `since`, in microseconds of the node's clock.
pub fn record(id: u128, since: i64) -> String {
    let process = Process {
        epoch: None,
        run_id: "simulated".into(),
        former_master: None,
    };
    Record::new(IncarnationId::from(id), since, process, Durability::Full).to_string()
}

/// Parses the Paxos state that a node stores for changes of the node set, and returns the agreed node set. `None` if there is none.
pub fn installed_view(state: &str) -> Option<Arc<AgreedView>> {
    Acceptor::decode(state)?.view
}

/// Returns the key of the [incarnation](crate::docs::design::glossary) record.
pub fn record_key() -> String {
    format!("{PREFIX}{RECORD_SUFFIX}")
}

/// A request, with the deadline that a connection adds to it.
#[derive(Clone, Debug)]
pub struct Exchange {
    /// The request.
    pub request: Request,
    /// The last moment at which the node may execute the request, in microseconds of the node's clock.
    pub latest: i64,
}

impl Exchange {
    fn item<'a>(&'a self, incarnation: &'a Incarnation, encoded: &'a OnceLock<Encoded>) -> Item<'a> {
        Item {
            request: &self.request.original,
            latest: self.latest,
            guard: &incarnation.1,
            // A parked request is identified by a nonce, and the public type `Reply` cannot carry a nonce.
            parking: Parking::Forbidden,
            encoded,
        }
    }
}

/// Creates a request. `Request` has no public constructor.
pub fn request(key: &str, owner: OwnerToken, action: Action) -> Request {
    let counting = |fencing: Fencing| Counting {
        proposed_time: fencing.seed,
        retention: fencing.retention,
        in_table: false,
    };
    let operation = match action {
        Action::Acquire { ttl, fencing, guard } => Operation::Acquire(Acquire {
            guard,
            ..Acquire::exclusive(owner, ttl, fencing.map(counting))
        }),
        Action::Heal { ttl, fencing } => {
            let counting = fencing.map(|(fencing, token)| (counting(fencing), token));
            Operation::Repair {
                owner,
                key_ttl: ttl,
                share: None,
                counting,
            }
        }
        Action::Raise { token } => Operation::Raise {
            owner,
            token,
            in_table: false,
            proposed_time: None,
        },
        Action::Extend {
            ttl,
            guarded: is_guarded,
        } => Operation::Extend {
            owner,
            key_ttl: ttl,
            lease_ttl: ttl,
            is_guarded,
            attach_guard: None,
            is_long_retry: false,
        },
        Action::Release { notice, keep_until } => Operation::Delete(Deletion {
            owner,
            notice,
            keep_until,
        }),
        Action::Mark { set } => Operation::Mark {
            owner,
            mark: None,
            set,
        },
        Action::Proclaim { term, ttl } => Operation::Proclaim { owner, term, ttl },
        Action::Announce(announcement) => Operation::Announce(announcement),
    };
    Request::of(request::Request::new(key.into(), operation))
}

/// Creates the request that wakes the oldest waiter, if the lock is free.
#[cfg(feature = "mock")]
pub(crate) fn request_to_wake_queue(key: &str) -> Request {
    let operation = Operation::ChangeQueue(crate::node::QueueChange::Resume);
    Request::of(request::Request::new(key.into(), operation))
}

/// Creates a request for a read lock, a semaphore's permit, or a waiting writer's reservation. `share` says which, in the
/// format that the nodes store.
pub fn request_for_share(key: &str, owner: OwnerToken, action: Action, share: &str) -> Request {
    let mut request = request(key, owner, action);
    if let Operation::Acquire(Acquire { share: own, .. }) | Operation::Repair { share: own, .. } =
        &mut request.original.operation
    {
        *own = Share::read(share);
    }
    request
}

/// Makes the request use the lock's cell as its fencing counter, as clients do by default. Otherwise it uses the lock's counter key.
pub fn counting_in_table(mut request: Request) -> Request {
    match &mut request.original.operation {
        Operation::Acquire(Acquire {
            counting: Some(counting),
            ..
        })
        | Operation::Repair {
            counting: Some((counting, _)),
            ..
        } => counting.in_table = true,
        Operation::Raise { in_table, .. } => *in_table = true,
        _ => {}
    }
    request
}

/// Adds the acquire's proposed time to a request that raises a fencing counter, as a real attempt does.
pub fn proposing(time: FencingToken, mut request: Request) -> Request {
    if let Operation::Raise { proposed_time, .. } = &mut request.original.operation {
        *proposed_time = Some(time);
    }
    request
}

/// Marks the request as a second copy, which a client sends after it has lost the connection.
pub fn resent(request: Request) -> Request {
    Request {
        is_resent: true,
        ..request
    }
}

/// Returns the key of the table of fencing counters, and the offset of this lock's cell for `BITFIELD` with the type `u53`.
pub fn cell_of(key: &str) -> (String, u64) {
    (table_key(PREFIX), Cell::of(PREFIX, key).bit_offset())
}

/// The byte strings of a Redis command, or a script's keys or arguments.
pub type Words = Vec<Vec<u8>>;

/// Encodes requests as the script's `KEYS` and `ARGV`.
pub fn arguments(incarnation: &Incarnation, exchanges: &[Exchange]) -> (Words, Words) {
    let mut call = BytesMut::new();
    let encoded: Vec<_> = exchanges.iter().map(|_| OnceLock::new()).collect();
    let items = exchanges.iter().zip(&encoded);
    // Pass an empty digest, so that the script's text is not copied.
    lock::encode(
        Some(""),
        &incarnation.0,
        items.map(|(exchange, encoded)| exchange.item(incarnation, encoded)),
        &mut call,
    );
    let mut keys = commands(&call).pop().unwrap_or_default().split_off(3);
    let args = keys.split_off(keys.len().saturating_sub(exchanges.len() + 1));
    (keys, args)
}

/// Splits encoded commands into their words. A command is encoded like a reply that is an array of strings, so the reply decoder can do it.
fn commands(mut bytes: &[u8]) -> Vec<Words> {
    let mut commands = Vec::new();
    while let Ok(Some((Value::List(words), length))) = resp::decode(bytes) {
        let texts = words.into_iter().filter_map(|word| match word {
            Value::Text(text) => Some(text.into_vec()),
            _ => None,
        });
        commands.push(texts.collect());
        bytes = &bytes[length..];
    }
    commands
}

/// What is left to do after [`try_plain`].
#[derive(Debug)]
pub enum Plain {
    /// The plain commands have granted the lock. The second field is the node's time, in microseconds.
    Granted(Reply, Option<i64>),
    /// The script must execute these requests: a deletion if the plain commands have left a void vote, and then the original request.
    Script(Vec<Exchange>),
}

/// Tries the request as a plain acquire, if a real connection would do so. `execute` runs one command, and returns its reply. `now` is
/// the client's estimate of the node's time.
///
/// # Errors
///
/// [`Fault::Protocol`] if a reply is malformed.
pub fn try_plain(
    incarnation: &Incarnation,
    exchange: &Exchange,
    now: i64,
    execute: impl FnMut(Words) -> Value,
) -> Result<Plain, Fault> {
    let encoded = OnceLock::new();
    let (target, item) = (&incarnation.0, exchange.item(incarnation, &encoded));
    // A resent acquire needs the script, which is atomic. Between plain commands, the delayed first copy could set a deleted key again.
    // The client would then believe that it had held the key while the counter advanced (F1).
    if exchange.request.is_resent || !plain::is_suitable(&item, target, now) {
        return Ok(Plain::Script(vec![exchange.clone()]));
    }
    let mut bytes = BytesMut::new();
    plain::encode(target, [item].into_iter(), &mut bytes);
    let replies: Vec<Value> = commands(&bytes).into_iter().map(execute).collect();
    let judgement = plain::judge(&replies, target, [item].into_iter())?;
    let undo = Exchange {
        request: Request::of(item.request.undo()),
        latest: 0,
    };
    Ok(match judgement.results[..] {
        [PlainResult::Granted(outcome)] => Plain::Granted(outcome.reply(), judgement.node_time),
        [PlainResult::Void] => Plain::Script(vec![undo, exchange.clone()]),
        _ => Plain::Script(vec![exchange.clone()]),
    })
}

/// A reply for each request, and the node's time in microseconds if the script returned it.
pub type Replies = (Vec<Result<Reply, Fault>>, Option<i64>);

/// Decodes the script's answer to `exchanges`.
///
/// # Errors
///
/// [`Fault::Protocol`] if the answer is malformed.
pub fn read(answer: Value, incarnation: &Incarnation, exchanges: &[Exchange]) -> Result<Replies, Fault> {
    let unused = OnceLock::new();
    let answer = answer::read(
        answer,
        &incarnation.0,
        exchanges
            .iter()
            .map(|exchange| exchange.item(incarnation, &unused)),
    )?;
    let answers = answer.answers.into_iter().zip(exchanges);
    let replies = answers.map(|(answer, exchange)| Ok(reply_of(answer?, &exchange.request.original)));
    Ok((replies.collect(), answer.node_time))
}

/// Decodes the first reply in the bytes, as a lock connection does. Returns it with its length; `None` if it is not complete.
///
/// # Errors
///
/// [`Fault::Protocol`] if the bytes are not the beginning of a reply.
pub fn decode(bytes: &[u8]) -> Result<Option<(Value, usize)>, Fault> {
    resp::decode(bytes)
}

/// Converts a server's error reply, such as `NOSCRIPT`, into a fault.
pub fn fault(error: &str) -> Fault {
    crate::redis::wire::fault::from_message(error)
}

/// Returns the pub/sub channel for `key`: the lock's channel for a lock's key, and the inbox for a client's key.
pub fn channel(key: &str) -> String {
    // The script takes an inbox's prefix from the key of the incarnation record. Here that key always has the default prefix.
    match key.strip_suffix(CLIENT_SUFFIX).and_then(ClientId::at_end_of) {
        Some(client) => announcement::channel(&format!("{PREFIX}{client}{CLIENT_SUFFIX}"), 0),
        None => announcement::channel(key, 0),
    }
}

/// Passes a message that the script has published to a listener of its channel.
pub fn deliver(message: &[u8], listener: &Listener) {
    announcement::deliver(&String::from_utf8_lossy(message), listener);
}

/// Decodes an announcement. `None` if `message` is not one.
pub fn announced(message: &str) -> Option<Announcement> {
    announcement::announced(message)
}
