//! Identifies a server's incarnation, and writes a record for a new one (M1).

use super::endpoint::Endpoint;
use crate::node::{Fault, Unfit};
use crate::options::RECORD_SUFFIX;
use crate::protocol::set::incarnation::{Continuity, IncarnationId, Process, Record};
use crate::redis::connection::probe::info::Info;
use crate::redis::connection::probe::{finding::Finding, settings};
use crate::redis::scripts::RECORD;
use crate::redis::wire::fault;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::Setup;
use crate::sys::mutex::lock;

const LOG_TARGET: &str = "quorlock::redis::link::identify";

/// Most times that a record is judged. Another client may write one meanwhile.
const MOST_TRIES: u32 = 8;

pub(crate) struct Identity {
    pub(crate) record: Record,
    /// Why the server may lose what it has acknowledged. `None` if it keeps everything.
    pub(crate) shortcoming: Option<Finding>,
    /// Our times before and after the node's clock was read, and its reading.
    pub(crate) time: (i64, i64, i64),
}

/// Reads the record of a server that is being probed, or makes one.
pub(crate) async fn identify(
    setup: &mut Setup,
    endpoint: &Endpoint,
    info: &Info,
    process: &Process,
) -> Result<Identity, Fault> {
    let known = endpoint.run_ids.check(endpoint.number, &process.run_id);
    known.map_err(Fault::Unfit)?;
    let (durability, shortcoming) = settings::durability(info, &fsync_settings(setup).await);
    let new = || {
        Record::new(
            IncarnationId::from(crate::sys::host::random_uuid().as_u128()),
            0,
            process.clone(),
            durability,
        )
    };
    let mut seen = exchange(setup, endpoint, Vec::new()).await?;
    for _ in 0..MOST_TRIES {
        let found = match seen.record.parse::<Record>() {
            Ok(record) => Some(record),
            Err(()) if seen.record.is_empty() => None,
            Err(()) => {
                return Err(Fault::Unfit(Unfit::OtherRecord {
                    key: format!("{}{RECORD_SUFFIX}", endpoint.prefix).into(),
                }));
            }
        };
        let finding = found.as_ref().map_or(Continuity::New, |record| {
            let is_rejected = *lock(&endpoint.rejected_incarnation) == Some(record.id);
            let is_copy = endpoint
                .run_ids
                .is_taken(endpoint.number, &process.run_id, record.id);
            let age = seen.time.2.saturating_sub(record.began());
            let is_outdated = endpoint.is_outdated(record.id, age, seen.time.1);
            // A guard that counts from a time in the future could last for ever.
            match is_rejected || is_copy || is_outdated || record.is_from_after(seen.time.2) {
                true => Continuity::New,
                false => record.judge(process, durability),
            }
        });
        let mut args = vec![seen.record.clone()];
        match finding {
            Continuity::Same => {
                return Ok(Identity {
                    record: found.unwrap_or_else(new),
                    shortcoming,
                    time: seen.time,
                });
            }
            Continuity::Renamed(record) => args.push(record.to_string()),
            Continuity::Resumed(record) => {
                let (head, tail) = record.around_since();
                args.extend([head, tail]);
                tracing::debug!(
                    target: LOG_TARGET,
                    node = &*endpoint.name,
                    "restarted with its data: confirms leases, and gives new locks after the guard"
                );
            }
            Continuity::New => {
                let (head, tail) = new().around_since();
                args.extend([head, tail]);
                tracing::info!(
                    target: LOG_TARGET,
                    node = &*endpoint.name,
                    known = found.is_some(),
                    "node is new, restarted or emptied: it may have forgotten locks"
                );
            }
        }
        // Judge again: the record is the one just written, which is right, or another client's.
        seen = exchange(setup, endpoint, args).await?;
    }
    Err(fault::disconnected(
        "its record keeps changing: other clients or programs write it, too".into(),
    ))
}

struct Seen {
    /// Empty if there is none.
    record: String,
    time: (i64, i64, i64),
}

/// Reads the record, or replaces it if it is still the one that was read.
async fn exchange(setup: &mut Setup, endpoint: &Endpoint, args: Vec<String>) -> Result<Seen, Fault> {
    let sent = endpoint.time.now();
    let keys = [format!("{}{RECORD_SUFFIX}", endpoint.prefix)];
    let answer = match setup.ask(RECORD.by_digest(&keys, &args)).await {
        // A user may lack the right to call a script by its digest.
        Err(Fault::NoScript | Fault::NoPermission { .. } | Fault::Server { .. }) => {
            setup.ask(RECORD.by_text(&keys, &args)).await
        }
        answer => answer,
    };
    let Value::List(parts) = answer.map_err(fault::of_first_script)? else {
        return Err(nonsense());
    };
    let [record, Value::Integer(now)] = &parts[..] else {
        return Err(nonsense());
    };
    Ok(Seen {
        record: record.as_str().ok_or_else(nonsense)?.to_owned(),
        time: (sent, endpoint.time.now(), *now),
    })
}

fn nonsense() -> Fault {
    Fault::Protocol {
        detail: "an answer to the record script without record and time".into(),
    }
}

/// Returns the settings with `appendfsync` in their name. An empty list: the server does not show them.
pub(crate) async fn fsync_settings(setup: &mut Setup) -> Vec<(String, String)> {
    // The pattern also matches `no-appendfsync-on-rewrite`.
    let Ok(Value::List(settings)) = setup
        .ask(resp::command(&["CONFIG", "GET", "*appendfsync*"]))
        .await
    else {
        return Vec::new();
    };
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let pairs = settings.chunks_exact(2);
    pairs
        .filter_map(|pair| Some((text(&pair[0])?, text(&pair[1])?)))
        .collect()
}
