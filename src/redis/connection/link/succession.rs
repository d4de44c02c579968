//! Asks the old and the new master of a failover whether the incarnation may continue (G10, G11, G13).
//!
//! `src/protocol/set/succession.rs` judges their replies.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::bytes::BytesMut;

use super::endpoint::Endpoint;
use crate::node::Fault;
use crate::options::{MASTER_SUFFIX, RECORD_SUFFIX, SET_SUFFIX};
use crate::protocol::set::incarnation::{ClockLead, IncarnationId, Process, Record};
use crate::protocol::set::poll::Master;
use crate::protocol::set::record::MembershipRecord;
use crate::protocol::set::succession::{HARMLESS_LEAD, MasterRecord, ProofFailure, Replication, clock_lead};
use crate::protocol::timeouts::{MIN_PROOF_DELAY, PROOF_PERIOD, PROOF_TIMEOUT};
use crate::redis::connection::probe::info::Info;
use crate::redis::connection::probe::replication::{cluster_epochs, replicas, replication};
use crate::redis::discovery::route::Route;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::Connection;
use crate::redis::wire::stage::Progress;

/// A slow reply overstates the lead of a clock, so it is measured up to this often.
const CLOCK_SAMPLES: usize = 4;

pub(super) enum ProofOutcome {
    Proven(Option<ClockLead>),
    Unproven(ProofFailure),
    /// Another client has replaced the unproven record.
    Decided,
}

/// The keys of the new master that a proof needs.
struct Stored {
    record: Option<Record>,
    master: Option<MasterRecord>,
    membership: Option<MembershipRecord>,
}

/// Returns the command that stores the master record of `server`. A slot also needs the reply to [`cluster_info`].
pub(crate) fn store_master_record(
    prefix: &str,
    incarnation: IncarnationId,
    server: &Replication,
    cluster_info: Option<&Value>,
) -> BytesMut {
    let record = MasterRecord {
        incarnation,
        run_id: server.run_id.clone(),
        replication_id: server.id.clone(),
        cluster_epoch: cluster_info.and_then(|reply| Info::of(reply)?.number("cluster_current_epoch")),
    };
    let key = format!("{prefix}{MASTER_SUFFIX}");
    resp::command(&["SET", &key, &record.to_string()])
}

pub(crate) fn cluster_info() -> BytesMut {
    resp::command(&["CLUSTER", "INFO"])
}

/// Stores the master record right after a proof, because the next failover may come before the next heartbeat.
pub(super) async fn record_successor(
    connection: &mut Connection,
    endpoint: &Endpoint,
    incarnation: IncarnationId,
    info: &Info,
) -> Result<(), Fault> {
    let Some(server) = replication(info) else {
        return Ok(());
    };
    let mut cluster = None;
    if endpoint.cluster.is_some() {
        cluster = connection.exchange(vec![cluster_info()]).await?.pop();
    }
    let command = store_master_record(&endpoint.prefix, incarnation, &server, cluster.as_ref());
    connection.exchange(vec![command]).await?;
    Ok(())
}

/// Returns whether this client should mark `record` as unproven, instead of replacing it (G10).
pub(super) async fn may_continue(
    connection: &mut Connection,
    endpoint: &Endpoint,
    record: &Record,
    process: &Process,
) -> Result<bool, Fault> {
    // Without the guard, a client gains nothing by waiting for a proof.
    if endpoint.discovery.is_none() || !endpoint.rules.is_guarded || process.former_master.is_none() {
        return Ok(false);
    }
    let stored = read(connection, endpoint).await?;
    let Some(master) = stored
        .master
        .filter(|master| master.is_succeeded_by(process, record))
    else {
        return Ok(false);
    };
    if endpoint.cluster.is_none() {
        return Ok(true);
    }
    let nodes = connection
        .exchange(vec![resp::command(&["CLUSTER", "NODES"])])
        .await?;
    let epochs = nodes.first().and_then(Value::as_str).and_then(cluster_epochs);
    Ok(epochs.is_some_and(|(own, others)| master.accounts_for_epochs(own, &others)))
}

/// Seeks the proof for an unproven record, at least once, and until its time is over. `age` is the time since the marking.
pub(super) async fn seek_proof(
    connection: &mut Connection,
    endpoint: &Endpoint,
    record: &Record,
    age: Duration,
) -> Result<ProofOutcome, Fault> {
    // A new incarnation confirms no renewal for a heartbeat period, so waiting that long costs no lease.
    let period = PROOF_PERIOD.min(endpoint.heartbeat_period());
    let end = Instant::now() + period.saturating_sub(age);
    let mut delay = MIN_PROOF_DELAY;
    loop {
        let stored = read(connection, endpoint).await?;
        // If the keys are forbidden, there is neither a record nor a master record, and the time runs out.
        if stored.record.as_ref().is_some_and(|stored| stored != record) {
            return Ok(ProofOutcome::Decided);
        }
        match attempt(connection, endpoint, record, stored).await? {
            Ok(lead) => return Ok(ProofOutcome::Proven(lead)),
            Err(cause) if Instant::now() >= end => return Ok(ProofOutcome::Unproven(cause)),
            Err(_) => sleep(delay.min(end.saturating_duration_since(Instant::now()))).await,
        }
        delay *= 2;
    }
}

/// Makes one attempt. The outer error is a failure of the new master.
async fn attempt(
    connection: &mut Connection,
    endpoint: &Endpoint,
    record: &Record,
    stored: Stored,
) -> Result<Result<Option<ClockLead>, ProofFailure>, Fault> {
    let info = read_info(connection).await?;
    let new = replication(&info).filter(|new| new.run_id == record.process().run_id);
    let master = stored.master.filter(|master| master.incarnation == record.id);
    // A client with a fixed address connects to no other server. It leaves the proof to the clients of the group.
    let (Some(new), Some(master), Some(_)) = (new, master, &endpoint.discovery) else {
        return Ok(Err(ProofFailure::OldMasterMissing));
    };
    // The whole probe must fit into the connect timeout.
    let limit = PROOF_TIMEOUT.min(endpoint.timeout / 4);
    // Tracked apart, because these connections are not the stage of the attempt to connect to the new master.
    let search = Progress::default().track(find_old_master(endpoint, &info, &master));
    let Ok(Some((mut old_connection, old))) = timeout(limit, search).await else {
        return Ok(Err(ProofFailure::OldMasterMissing));
    };
    if let Err(cause) = master.prove(&old, &new) {
        return Ok(Err(cause));
    }
    let Some((lead, now)) = measure_lead(&mut old_connection, connection, limit).await? else {
        return Ok(Err(ProofFailure::OldMasterMissing));
    };
    let window = stored.membership.and_then(|membership| membership.window);
    let longest = window.map_or(Duration::ZERO, |window| window.longest);
    let guard_time = endpoint.rules.window(window).max(longest) + endpoint.rules.heartbeat_period(window);
    Ok(clock_lead(lead, record.clock_lead, now, guard_time))
}

/// Connects to the process that `master` names. Only servers are asked that the new master or the discovery peers have named.
/// Reuses the new master's credentials, because their provider may be slow.
async fn find_old_master(
    endpoint: &Endpoint,
    new_master: &Info,
    master: &MasterRecord,
) -> Option<(Connection, Replication)> {
    endpoint.discovery.as_ref()?;
    let node = &endpoint.node.with_accepted_credentials();
    let mut addresses = replicas(new_master);
    addresses.extend(endpoint.last_master().map(|last| (last.host, last.port)));
    addresses.sort();
    addresses.dedup();
    let ask = |(host, port)| async move {
        let route = Route::to_master(node, Master::at(host, port)).await.ok()?;
        let mut connection = route.dial(&endpoint.client_name).await.ok()?;
        let server = replication(&read_info(&mut connection).await.ok()?)?;
        (server.run_id == master.run_id).then_some((connection, server))
    };
    let mut answers: FuturesUnordered<_> = addresses.into_iter().map(ask).collect();
    while let Some(answer) = answers.next().await {
        if answer.is_some() {
            return answer;
        }
    }
    None
}

/// Returns an upper bound of how far the new master's clock is ahead, and that clock's time, in microseconds. `None` if the old master
/// does not reply within `limit`.
async fn measure_lead(
    old: &mut Connection,
    new: &mut Connection,
    limit: Duration,
) -> Result<Option<(i64, i64)>, Fault> {
    let (mut lead, mut now) = (i64::MAX, 0);
    for _ in 0..CLOCK_SAMPLES {
        // The old clock is read first, so the time between the readings can only overstate the lead.
        let Ok(Ok(old_time)) = timeout(limit, read_time(old)).await else {
            return Ok(None);
        };
        now = read_time(new).await?;
        lead = lead.min(now.saturating_sub(old_time));
        if lead <= HARMLESS_LEAD {
            break;
        }
    }
    Ok(Some((lead, now)))
}

async fn read(connection: &mut Connection, endpoint: &Endpoint) -> Result<Stored, Fault> {
    let [record, master, set] =
        [RECORD_SUFFIX, MASTER_SUFFIX, SET_SUFFIX].map(|suffix| format!("{}{suffix}", endpoint.prefix));
    let values = match connection
        .ask(resp::command(&["MGET", &record, &master, &set]))
        .await
    {
        Ok(Value::List(values)) => values,
        // A user whose key patterns predate the master record gets no proof.
        Ok(_) | Err(Fault::NoPermission { .. }) => Vec::new(),
        Err(fault) => return Err(fault),
    };
    let text = |index: usize| values.get(index).and_then(Value::as_str);
    Ok(Stored {
        record: text(0).and_then(|text| text.lines().next()?.parse().ok()),
        master: text(1).and_then(|text| text.parse().ok()),
        membership: text(2).and_then(|text| text.parse().ok()),
    })
}

pub(crate) async fn read_info(connection: &mut Connection) -> Result<Info, Fault> {
    let reply = connection.ask(resp::command(&["INFO"])).await?;
    Ok(Info::of(&reply).unwrap_or_default())
}

async fn read_time(connection: &mut Connection) -> Result<i64, Fault> {
    let reply = connection.ask(resp::command(&["TIME"])).await?;
    reply
        .as_micros()
        .ok_or_else(|| Fault::protocol("a reply to TIME that is no time"))
}
