//! Collects the facts about one server: its settings, latency, clock and ACL permissions.
//!
//! The examination uses its own connection, so it also works on a server that a client would reject. It writes only a
//! short-lived probe key.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use super::foreign_keys;
use super::judge::{ClockOffset, DiscoveryFacts, MissingRight, Purpose, RoaringBitmaps, SELECT, ServerFacts};
use super::permissions::try_rights;
use super::wake_up::try_wake_up;
use crate::node::Fault;
use crate::options::RECORD_SUFFIX;
use crate::protocol::set::incarnation::Record;
use crate::protocol::set::poll::Count;
use crate::redis::admin::counters::used_cells;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::connection::link::identify;
use crate::redis::connection::one_master::OneMaster;
use crate::redis::connection::probe::has_sharded_channels;
use crate::redis::connection::probe::info::Info;
use crate::redis::connection::servers_behind::several_servers;
use crate::redis::discovery::cluster::Cluster;
use crate::redis::discovery::last_polls::LastPolls;
use crate::redis::discovery::poll::DiscoveryPeers;
use crate::redis::discovery::route::Route;
use crate::redis::scripts::table::table_key;
use crate::redis::wire::address::Addresses;
use crate::redis::wire::config::Config;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::{Connection, authentication};
use crate::redis::wire::stage::Progress;
use crate::sys::join::join_all;

/// The number of round trips to measure. The fastest one counts.
const ROUND_TRIP_SAMPLES: usize = 3;
/// The name of the doctor's connections, as `CLIENT LIST` shows it.
const CLIENT_NAME: &str = "quorlock/doctor";
/// Each sentinel subscribes to this channel on every master that it monitors, so the number of subscribers is the
/// number of sentinels.
const SENTINEL_HELLO_CHANNEL: &str = "__sentinel__:hello";
/// The host that is reported for loopback addresses and Unix sockets.
const THIS_MACHINE: &str = "this machine";

/// Returns the state through which the doctor finds a Redis Cluster's masters, separate from any client's. `None` unless the
/// nodes are hash slots of a cluster.
pub(crate) fn cluster(configs: &[NodeConfig], prefix: &str, limit: Duration) -> Option<Cluster> {
    let slot = configs.first().filter(|node| node.is_on_cluster())?;
    Some(Cluster::new(
        slot,
        prefix,
        CLIENT_NAME,
        &LastPolls::default(),
        false,
        limit / 2,
    ))
}

/// Asks the cluster for the masters of the metadata slots. Returns each slot's name with the tallied replies, and omits a slot
/// for which no master was named.
pub(crate) async fn metadata_slots(cluster: &Cluster) -> Vec<(Arc<str>, Count)> {
    let polls = cluster.partition_count.metadata_slots().map(|(slot, peers)| {
        peers
            .poll(false)
            .map(move |poll| Some((slot.name(), poll.count()?)))
    });
    join_all(polls.collect::<Vec<_>>())
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Examines all servers in parallel, each with the timeout `limit`.
#[inline(never)]
pub(crate) fn examine<'a>(
    configs: &'a [NodeConfig],
    cluster: Option<&'a Cluster>,
    prefix: &'a str,
    limit: Duration,
) -> BoxFuture<'a, Vec<Result<ServerFacts, Fault>>> {
    Box::pin(async move {
        let examinations = configs.iter().cloned().map(|config| async move {
            let examination = examine_one(&config, cluster, prefix, limit);
            let (mut facts, server) = Progress::default().within(limit, examination).await?;
            // These trials have their own timeouts, so that a slow server's other facts are not lost.
            if let Some(Server { route, addresses }) = server {
                if route.master.is_none() {
                    facts.several_servers = several_servers(&route, &addresses, limit).await;
                }
                let is_sharded = route.is_slot && facts.info.as_ref().is_some_and(has_sharded_channels);
                let wake_up = try_wake_up(&route, &config.key_prefix(prefix), is_sharded, limit).await;
                facts.wake_up_fault = wake_up.err();
            }
            Ok(facts)
        });
        join_all(examinations).await
    })
}

/// How to reach a server that has been examined.
struct Server {
    route: Route,
    /// All addresses of the node's host name.
    addresses: Vec<SocketAddr>,
}

/// Returns the facts, and the server unless it is of no use as a node.
async fn examine_one(
    node: &NodeConfig,
    cluster: Option<&Cluster>,
    common_prefix: &str,
    limit: Duration,
) -> Result<(ServerFacts, Option<Server>), Fault> {
    let prefix = &node.key_prefix(common_prefix);
    let addresses = Addresses::new(node.config());
    let found = addresses.find().await?;
    let (mut route, discovery) = match DiscoveryPeers::of(
        node,
        CLIENT_NAME,
        cluster.map(|cluster| &cluster.peer_connections),
        // This poll waits for all peers, and a silent one must leave time for the examination.
        limit / 2,
    ) {
        Some(peers) => {
            let polled_at = Instant::now();
            let poll = peers.poll(true).await;
            let mut route = Route::to_master(node, poll.master()?).await?;
            route.polled_at = polled_at;
            let failures = poll.failures();
            (
                route,
                poll.count().map(|count| DiscoveryFacts { count, failures }),
            )
        }
        None => {
            let route = Route::to(node, addresses.choose(found.clone()).await?, None).await?;
            (OneMaster::default().choose(route, &addresses).await?, None)
        }
    };
    let database = route.config.database.unwrap_or(0);
    let mut connection = match route.dial_any(&addresses, CLIENT_NAME).await {
        Err(fault) if fault.is_database_denied() => {
            let facts = ServerFacts {
                denied_database: Some(database),
                ..ServerFacts::default()
            };
            return Ok((facts, None));
        }
        // While connecting, only `SELECT` can fail with a permission error.
        Err(Fault::NoPermission { .. }) => return Ok((lacking_select(), None)),
        Err(Fault::Disconnected { .. }) if answers_only_pings(&route).await => {
            let facts = ServerFacts {
                is_limited_proxy: true,
                ..ServerFacts::default()
            };
            return Ok((facts, None));
        }
        opened => opened?,
    };
    let (round_trip, clock) = clock(&mut connection).await?;
    let record = resp::command(&["GET", &format!("{prefix}{RECORD_SUFFIX}")]);
    let commands = vec![
        resp::command(&["INFO"]),
        record,
        resp::command(&["LATENCY", "LATEST"]),
        resp::command(&["PUBSUB", "NUMSUB", SENTINEL_HELLO_CHANNEL]),
        resp::command(&["GET", &table_key(prefix)]),
        resp::command(&["TIME"]),
    ];
    let mut replies = connection.exchange(commands).await?.into_iter();
    let info = replies.next().and_then(|reply| Info::of(&reply));
    if let Some(info) = &info {
        identify::check_monitored(&route, info)?;
    }
    let record: Option<Record> = replies
        .next()
        .and_then(|reply| reply.as_str()?.lines().next()?.parse().ok());
    let delays = replies.next().and_then(|reply| delays(&reply));
    let sentinels = replies.next().and_then(|reply| subscribers(&reply));
    let table = replies.next();
    let is_table_no_string = matches!(&table, Some(Value::Error(error)) if error.starts_with("WRONGTYPE"));
    let counter_lead = counter_lead(table, replies.next()).unwrap_or_default();
    if info.as_ref().and_then(Info::mode) == Some("sentinel") {
        let services = services(&mut connection).await;
        let facts = ServerFacts {
            info,
            services,
            ..ServerFacts::default()
        };
        return Ok((facts, None));
    }
    let is_sharded = route.is_slot && info.as_ref().is_some_and(has_sharded_channels);
    let mut fsync = identify::fsync_settings(&mut connection).await;
    let mut is_roaring_default = false;
    // A server that hides one setting hides them all, and each further refusal would cost a round trip.
    if !fsync.is_empty() {
        let threads = setting(&mut connection, "io-threads").await;
        fsync.extend(threads.map(|threads| ("io-threads".to_owned(), threads)));
        is_roaring_default = setting(&mut connection, "bitmap-default-roaring")
            .await
            .as_deref()
            == Some("yes");
    }
    let roaring_bitmaps = if is_table_no_string && is_bitmap(&mut connection, &table_key(prefix)).await {
        Some(RoaringBitmaps::TableConverted {
            key: table_key(prefix),
        })
    } else {
        is_roaring_default.then_some(RoaringBitmaps::Enabled)
    };
    let mut facts = ServerFacts {
        roaring_bitmaps,
        foreign_keys: foreign_keys::estimate(&mut connection, info.as_ref(), database, common_prefix).await,
        host: Some(host(&route.config, route.peer.map(|peer| peer.ip()))),
        info,
        fsync,
        incarnation: record.map(|record| record.id),
        round_trip,
        clock,
        delays,
        counter_lead,
        sentinels,
        needs_full_coverage: route.is_slot
            && setting(&mut connection, "cluster-require-full-coverage")
                .await
                .as_deref()
                == Some("yes"),
        has_unlimited_links: route.is_slot
            && setting(&mut connection, "cluster-link-sendbuf-limit")
                .await
                .as_deref()
                == Some("0"),
        discovery,
        ..ServerFacts::default()
    };
    // This check comes last, because it may leave the connection in subscriber mode.
    let denials = try_rights(&mut connection, prefix, common_prefix, is_sharded).await?;
    facts.missing_rights = denials.missing_rights;
    facts.denied_database = denials.is_database_denied.then_some(database);
    Ok((
        facts,
        Some(Server {
            route,
            addresses: found,
        }),
    ))
}

/// Returns whether the server answers `PING`, but closes the connection on `INFO`. Proxies such as twemproxy do that.
async fn answers_only_pings(route: &Route) -> bool {
    if route.check_port().await.is_err() {
        return false;
    }
    let Ok(mut connection) = Connection::connect(&route.config, route.peer).await else {
        return false;
    };
    let commands = authentication(&route.config)
        .into_iter()
        .chain([resp::command(&["PING"])]);
    connection.exchange(commands.collect()).await.is_ok()
        && connection.exchange(vec![resp::command(&["INFO"])]).await.is_err()
}

/// Returns the value of a setting. `None` if the server lacks it, or does not show it.
async fn setting(connection: &mut Connection, name: &str) -> Option<String> {
    let answer = connection.ask(resp::command(&["CONFIG", "GET", name])).await;
    answer.ok()?.field(name).map(str::to_owned)
}

/// Returns whether a key that is no string is a bitmap. `BITFIELD` accepts only those two types, and
/// unlike `TYPE`, it is among the permissions of a client.
async fn is_bitmap(connection: &mut Connection, key: &str) -> bool {
    let read = resp::command(&["BITFIELD", key, "GET", "u1", "0"]);
    connection.ask(read).await.is_ok()
}

/// Returns the names of the masters that a sentinel monitors.
async fn services(connection: &mut Connection) -> Vec<String> {
    let Ok(Value::List(masters)) = connection.ask(resp::command(&["SENTINEL", "MASTERS"])).await else {
        return Vec::new();
    };
    masters
        .iter()
        .filter_map(|master| master.field("name").map(str::to_owned))
        .collect()
}

/// Returns the facts about a server on which the user may not run `SELECT`, so that nothing else could be checked.
fn lacking_select() -> ServerFacts {
    ServerFacts {
        missing_rights: vec![MissingRight {
            name: SELECT.to_owned(),
            purpose: Purpose::Locks,
        }],
        ..ServerFacts::default()
    }
}

/// Sends `TIME` several times. Returns the fastest round trip, and the offset of the server's clock measured in it; no
/// offset if the server rejects `TIME`.
async fn clock(connection: &mut Connection) -> Result<(Duration, Option<ClockOffset>), Fault> {
    let mut best = (Duration::MAX, None);
    for _ in 0..ROUND_TRIP_SAMPLES {
        let sent = SystemTime::now();
        let started = Instant::now();
        let answer = connection.exchange(vec![resp::command(&["TIME"])]).await?;
        let took = started.elapsed();
        if took < best.0 {
            best = (took, answer.first().and_then(|time| read_clock(time, sent, took)));
        }
    }
    Ok(best)
}

/// Computes the clock offset from a reply to `TIME`. Assumes that the server read its clock halfway through the round
/// trip, so the error is at most half of `took`.
fn read_clock(time: &Value, sent: SystemTime, took: Duration) -> Option<ClockOffset> {
    let Value::List(parts) = time else { return None };
    let [seconds, micros] = &parts[..] else {
        return None;
    };
    let seconds: i64 = seconds.as_str()?.parse().ok()?;
    let micros: i64 = micros.as_str()?.parse().ok()?;
    let server_micros = seconds.checked_mul(1_000_000)?.checked_add(micros)?;
    let half = took / 2;
    let local_time = sent.duration_since(SystemTime::UNIX_EPOCH).ok()? + half;
    Some(ClockOffset {
        ahead: server_micros.saturating_sub(i64::try_from(local_time.as_micros()).ok()?),
        uncertainty: i64::try_from(half.as_micros()).ok()?.saturating_add(1),
    })
}

/// Parses the reply to `LATENCY LATEST` into each event's name and longest delay. An entry has the name, a timestamp,
/// the latest delay and the longest delay.
fn delays(answer: &Value) -> Option<Vec<(String, i64)>> {
    let Value::List(events) = answer else { return None };
    let delays = events.iter().filter_map(|event| match event {
        Value::List(parts) => Some((parts.first()?.as_str()?.to_owned(), parts.get(3)?.as_i64()?)),
        _ => None,
    });
    Some(delays.collect())
}

/// Returns how far the largest cell of the table of counters is ahead of the server's time.
fn counter_lead(table: Option<Value>, time: Option<Value>) -> Option<Duration> {
    let Value::Text(table) = table? else { return None };
    let largest = used_cells(&table).into_iter().max()?;
    let time = u64::try_from(time?.as_micros()?).ok()?;
    Some(Duration::from_micros(largest.saturating_sub(time)))
}

/// Parses the reply to `PUBSUB NUMSUB` for one channel.
fn subscribers(answer: &Value) -> Option<i64> {
    match answer {
        Value::List(parts) => parts.get(1)?.as_i64(),
        _ => None,
    }
}

/// Identifies the machine that a server runs on, to detect nodes that would fail together.
fn host(config: &Config, peer: Option<IpAddr>) -> Arc<str> {
    let server = config.tcp_server();
    let address = server.and_then(|server| peer.or_else(|| server.host.parse().ok()));
    match address {
        Some(address) if !address.is_loopback() => address.to_string().into(),
        // A loopback address, or a Unix socket.
        _ => THIS_MACHINE.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_offset_uses_midpoint() {
        let sent = SystemTime::UNIX_EPOCH + Duration::from_secs(100);
        let text = |text: &str| Value::Text(text.as_bytes().into());
        let time = Value::List(vec![text("101"), text("5000")]);
        let clock = read_clock(&time, sent, Duration::from_millis(10)).unwrap();
        assert_eq!((clock.ahead, clock.uncertainty), (1_000_000, 5_001));
        assert!(read_clock(&Value::Nil, sent, Duration::ZERO).is_none());
    }

    #[test]
    fn parses_delays_and_subscribers() {
        let text = |text: &str| Value::Text(text.as_bytes().into());
        let event = Value::List(vec![
            text("aof-write"),
            Value::Integer(1),
            Value::Integer(2),
            Value::Integer(3),
        ]);
        assert_eq!(
            delays(&Value::List(vec![event])),
            Some(vec![("aof-write".to_owned(), 3)])
        );
        assert_eq!(delays(&Value::Error("NOPERM".into())), None);
        let count = Value::List(vec![text(SENTINEL_HELLO_CHANNEL), Value::Integer(2)]);
        assert_eq!(subscribers(&count), Some(2));
        assert_eq!(subscribers(&Value::Nil), None);
    }
}
