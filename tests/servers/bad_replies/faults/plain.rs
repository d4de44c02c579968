//! A lie about one command of a plain acquire is never a grant. It is a fault, or the script decides (A10).

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use common::{PATIENCE, cells, connect, eventually, set_up, tell, unguarded};
use futures_util::stream::{self, StreamExt};
use quorlock::node::Fault;
use quorlock::testbed::Testbed;
use quorlock::{AcquireError, Lease, Redlock, ReleaseOutcome};

use super::{is_lost, is_protocol};
use crate::bad_replies::targets::forgery::{Afterwards, ForgedReply};
use crate::bad_replies::targets::lying_proxy::LyingProxy;
use crate::bad_replies::targets::plain::{BITFIELD, MGET, SET, TIME, begins_acquire};
use crate::bad_replies::targets::resp::Value;

/// A key that is left behind does not expire during the test.
const TTL: Duration = Duration::from_secs(600);
/// The request timeout where the client has to give up a silent connection.
const SHORT_REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// What the proxy sends instead of one reply.
#[derive(Clone, Debug)]
enum Lie {
    Bytes(&'static str, Afterwards),
    /// The true list, with another entry at this place.
    Entry(usize, Value),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Expected {
    /// The script repeats the acquire, and grants it.
    Repeated,
    Malformed,
    /// The connection is given up. A new one may be ready in time for a resent acquire (A8), or for a second attempt.
    Lost,
}

impl Expected {
    fn fits(self, outcome: &Result<Lease, AcquireError>, by_script: &[i64]) -> bool {
        let fault = match outcome {
            Ok(lease) if self == Expected::Repeated => {
                return by_script.contains(&lease.fencing_token().unwrap().into());
            }
            Ok(_) => return self == Expected::Lost,
            Err(AcquireError::NoQuorum { votes, .. }) => votes.iter().next().unwrap().answer.clone(),
            Err(_) => return false,
        };
        match (self, fault) {
            (Expected::Malformed, Some(Err(fault))) => is_protocol(&fault),
            (Expected::Lost, Some(Err(fault))) => is_lost(&fault) || fault == Fault::OwnLeftover,
            _ => false,
        }
    }
}

fn says(bytes: &'static str) -> Lie {
    Lie::Bytes(bytes, Afterwards::GoOn)
}

fn text(text: &str) -> Value {
    Value::Text(b'$', text.into())
}

fn now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64
}

/// Returns the lies that have the same result for each command.
fn common_lies() -> Vec<(Lie, Expected)> {
    let malformed = [
        ":5\r\n",
        "*0\r\n",
        "*1\r\n:1\r\n",
        "*4\r\n:1\r\n:1\r\n:1\r\n:1\r\n",
        "*2\r\n:1795000000000000\r\n:x\r\n",
        "$3\r\nyes\r\n",
        "$-2\r\n",
        ":9223372036854775808\r\n",
        "HTTP/1.1 400 Bad Request\r\n\r\n",
        "\r\n",
        "_\r\n",
        "%1\r\n+a\r\n:1\r\n",
        ">2\r\n+a\r\n:1\r\n",
        "$1000000000\r\n",
        "*1000000000\r\n",
    ];
    let errors = [
        "-MOVED 1 127.0.0.1:1\r\n",
        "-ASK 1 127.0.0.1:1\r\n",
        "-NOAUTH x\r\n",
        "-OOM x\r\n",
        "-\r\n",
    ];
    let mut lies = vec![
        (Lie::Bytes("", Afterwards::Silence), Expected::Lost),
        (Lie::Bytes("*3\r\n:179", Afterwards::Close), Expected::Lost),
    ];
    lies.extend(malformed.map(|bytes| (says(bytes), Expected::Malformed)));
    lies.extend(errors.map(|bytes| (says(bytes), Expected::Repeated)));
    lies
}

/// Follows one acquire through the proxy.
#[derive(Default)]
struct Progress {
    is_armed: bool,
    /// The number of replies from the one to `SET` on.
    replies: u8,
    /// The counters that the script has granted afterwards. A false time may cause a second attempt.
    by_script: Vec<i64>,
}

/// A client whose node lies once.
struct Deceived {
    redlock: Redlock,
    progress: Arc<Mutex<Progress>>,
    _proxy: LyingProxy,
}

impl Deceived {
    async fn connect(testbed: &Testbed, command: u8, lie: Lie) -> Deceived {
        let progress = Arc::new(Mutex::new(Progress::default()));
        let shared = progress.clone();
        let forge_reply = move |truth: &Value| shared.lock().unwrap().forge(truth, command, &lie);
        let proxy = LyingProxy::start(testbed.nodes()[0].direct_addr(), Box::new(forge_reply)).await;
        let redlock = unguarded([proxy.url()])
            .ttl(TTL)
            .watchdog(false)
            .connect()
            .await
            .unwrap();
        Deceived {
            redlock,
            progress,
            _proxy: proxy,
        }
    }

    async fn try_acquire(&self, name: &str, request_timeout: Duration) -> Result<Lease, AcquireError> {
        set_up("the acquire was sent as plain commands", async || {
            eventually("the node's votes count", async || {
                self.redlock.nodes()[0].left_out.is_none()
            })
            .await;
            self.progress.lock().unwrap().is_armed = true;
            let outcome = self
                .redlock
                .lock(name)
                .node_budget(request_timeout)
                .try_acquire()
                .await;
            if self.progress.lock().unwrap().replies > 0 {
                return Some(outcome);
            }
            self.progress.lock().unwrap().is_armed = false;
            if let Ok(lease) = outcome {
                let _ = lease.release().await;
            }
            None
        })
        .await
    }
}

impl Progress {
    fn forge(&mut self, truth: &Value, command: u8, lie: &Lie) -> ForgedReply {
        let mut forged = truth.clone();
        if self.replies == 0 && !(self.is_armed && begins_acquire(truth)) {
            return ForgedReply::says(truth.write());
        }
        let place = self.replies;
        self.replies = place.saturating_add(1);
        if place == command {
            match lie {
                Lie::Bytes(bytes, then) => {
                    return ForgedReply {
                        bytes: bytes.as_bytes().to_vec(),
                        then: *then,
                    };
                }
                Lie::Entry(entry, value) => forged.replace(1 + entry, value.clone()),
            }
        } else if place > TIME
            && let Value::List(_, entries) = truth
            && let [.., Value::Int(counter @ 1_000_000_000_000_000..), Value::Int(_)] = entries[..]
        {
            self.by_script.push(counter);
        }
        ForgedReply::says(forged.write())
    }
}

async fn assert_results(command: u8, own_lies: impl IntoIterator<Item = (Lie, Expected)>) {
    tell_each(command, common_lies().into_iter().chain(own_lies)).await;
}

/// Tells each lie to a client of its own, and asserts the results.
async fn tell_each(command: u8, lies: impl IntoIterator<Item = (Lie, Expected)>) {
    let testbed = Testbed::start(1).await.unwrap();
    let lies = lies.into_iter().enumerate();
    let judged = lies.map(async |(row, (lie, expected))| {
        let name = format!("r{row}");
        let client = Deceived::connect(&testbed, command, lie.clone()).await;
        let request_timeout = if expected == Expected::Lost {
            SHORT_REQUEST_TIMEOUT
        } else {
            PATIENCE
        };
        let outcome = client.try_acquire(&name, request_timeout).await;
        let by_script = client.progress.lock().unwrap().by_script.clone();
        let mut wrong = Vec::new();
        if !expected.fits(&outcome, &by_script) {
            wrong.push(format!("{lie:?} is not {expected:?}: {outcome:?}"));
        }
        let (server, key) = (&testbed.nodes()[0], format!("quorlock:{name}"));
        if let Ok(lease) = outcome {
            let owner = tell(server, &["GET", &key]).await;
            assert_eq!(owner.as_str(), Some(&*lease.owner().value()), "{lie:?}");
            assert!(
                cells::get(server, &name).await >= lease.fencing_token().unwrap().get(),
                "{lie:?}"
            );
            let released = lease.release().await;
            if released != ReleaseOutcome::Released {
                wrong.push(format!("after {lie:?}, the release is {released:?}"));
            }
        }
        let is_gone = async || tell(server, &["EXISTS", &key]).await.as_int() == Some(0);
        eventually(&format!("no key is left after {lie:?}"), is_gone).await;
        let counts = async || client.redlock.lock(&name).try_acquire().await.is_ok();
        eventually(&format!("counts again after {lie:?}"), counts).await;
        wrong
    });
    // More clients on one thread would delay each other until they replace their connections.
    let wrong: Vec<String> = stream::iter(judged).buffer_unordered(3).concat().await;
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Returns the replies that suit only `SET`.
fn statuses() -> [(Lie, Expected); 3] {
    ["+OK\r\n", "$-1\r\n", "*-1\r\n"].map(|bytes| (says(bytes), Expected::Malformed))
}

#[tokio::test]
async fn lies_about_set_are_no_grant() {
    let lies = [
        (says("$-1\r\n"), Expected::Repeated),
        (says("+QUEUED\r\n"), Expected::Malformed),
    ];
    assert_results(SET, lies).await;
}

#[tokio::test]
async fn lies_about_bitfield_are_no_grant() {
    const HOUR: i64 = 3_600_000_000;
    let counters = [
        0,
        1,
        -9,
        now() - HOUR,
        now() + HOUR,
        now() + 11 * 366 * 24 * HOUR,
        1 << 53,
        i64::MAX,
        i64::MIN,
    ];
    let others = [Value::Null, text("x"), Value::List(b'*', Vec::new())];
    let cells = counters.map(Value::Int).into_iter().chain(others);
    let lies = cells.map(|cell| (Lie::Entry(1, cell), Expected::Repeated));
    assert_results(BITFIELD, lies.chain(statuses())).await;
}

#[tokio::test]
async fn lies_about_mget_are_no_grant() {
    let [record, owner, counter_key] = [0, 1, 2];
    let entries = [
        (record, Value::Null),
        (record, text("")),
        (record, text(&format!("1 {} 1795000000000000", "0".repeat(32)))),
        (record, Value::Int(1)),
        (owner, Value::Null),
        (owner, text("")),
        (owner, text("0f8fad5b-d9cb-469f-a165-70867728950e")),
        (owner, Value::Int(1)),
        (counter_key, text("7")),
        (counter_key, Value::Int(0)),
    ];
    let lies = entries.map(|(place, value)| (Lie::Entry(place, value), Expected::Repeated));
    assert_results(MGET, lies.into_iter().chain(statuses())).await;
}

#[tokio::test]
async fn lies_about_time_are_no_grant() {
    let entries = [
        (0, text(&i64::MAX.to_string()), Expected::Malformed),
        (1, text(&i64::MAX.to_string()), Expected::Malformed),
        (0, text("noon"), Expected::Malformed),
        (0, Value::Null, Expected::Malformed),
        (1, Value::Int(1), Expected::Malformed),
    ];
    let lies = entries.map(|(place, value, expected)| (Lie::Entry(place, value), expected));
    assert_results(TIME, lies.into_iter().chain(statuses())).await;
}

/// On a server of its own, because a client with a false time may disturb the others.
#[tokio::test]
async fn time_past_the_deadline_is_no_grant() {
    let late = now() / 1_000_000 + 3_600;
    tell_each(
        TIME,
        [(Lie::Entry(0, text(&late.to_string())), Expected::Repeated)],
    )
    .await;
}

/// `MGET` shows another owner, so the key is not ours. The deletion that follows must spare it.
#[tokio::test]
async fn false_ok_gives_no_second_holder() {
    let testbed = Testbed::start(1).await.unwrap();
    let honest = connect(&testbed).await;
    let lease = honest.lock("job").ttl(TTL).try_acquire().await.unwrap();
    let client = Deceived::connect(&testbed, SET, says("+OK\r\n")).await;
    let outcome = client.try_acquire("job", PATIENCE).await;
    assert!(matches!(outcome, Err(AcquireError::Held { .. })), "{outcome:?}");
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}
