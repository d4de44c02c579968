//! The commands that a heartbeat sends to one node: register this client's [`View`], read the other clients' views, and update
//! the node's membership record (M4, M8). `views.lua` is the server's side.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::node::{ClientId, Fault, LocalClient};
use crate::options::{CLIENT_SUFFIX, SET_SUFFIX, VIEWS_SUFFIX};
use crate::protocol::node::event::Event;
use crate::protocol::set::acceptor::Acceptor;
use crate::protocol::set::incarnation::Record;
use crate::protocol::set::record::{MembershipRecord, NodeReading};
use crate::protocol::set::succession::Replication;
use crate::protocol::set::view::View;
use crate::redis::admin::handle::NodeHandle;
use crate::redis::connection::link::Link;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::connection::probe::info::Info;
use crate::redis::connection::probe::replication::replication;
use crate::redis::connection::probe::settings::may_evict;
use crate::redis::scripts::client_info::FurtherNodes;
use crate::redis::scripts::lock::Target;
use crate::redis::scripts::names::{ANSWER_OTHER_INCARNATION, TEXT_OWNER_FIELD};
use crate::redis::scripts::{LEAVE, RECORD, SHORTEN, SWAP, VIEWS, client_info};
use crate::redis::wire::fault::unknown_format;
use crate::redis::wire::resp::{self, Value};

/// Redis 7 and Valkey take several sections.
const INFO_SECTIONS: &[&str] = &["INFO", "server", "memory", "stats", "replication"];

/// The arguments of one heartbeat.
#[derive(Clone)]
pub(super) struct Registration {
    pub(super) client: Arc<LocalClient>,
    pub(super) mode: Mode,
    /// How long the registration stays on the node. It must outlast the client's longest lease.
    pub(super) lifetime: Duration,
    /// How long this client may take locks without another heartbeat.
    pub(super) fresh: Duration,
    /// This client's view, serialised.
    pub(super) view: String,
    /// The other clients' views that this client has already checked, and found not to conflict with its own.
    pub(super) compatible: Vec<String>,
    /// Whether the registration belongs to this client alone, which may then delete it. Normally clients with equal views share
    /// one registration.
    pub(super) is_own: bool,
    /// The client's guard window. Stored only for operators to see.
    pub(super) window: Duration,
    /// How many locks the client holds.
    pub(super) locks: usize,
    /// Whether the client has ever held a lock. After a `FLUSHALL`, only this flag shows `quorlock init` that the empty
    /// nodes are not new, and may have lost locks.
    pub(super) has_held_lock: bool,
    /// Stored so that the plan of a change can name the clients that would not follow it.
    pub(super) further_nodes: FurtherNodes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Read the other clients' views, and register nothing.
    Read,
    /// Register this client's view, unless the node has another view that the client has not yet found to be compatible.
    Add,
    /// Register this client's view even if it conflicts with another, because the client holds leases.
    Force,
}

/// What becomes of the registrations that a client owns when the client shuts down (M4).
#[derive(Clone, Copy)]
pub(super) enum Departure {
    Withdraw,
    /// A released lock stays for its minimum hold, so a merged owner keeps the description that names the lock's holder.
    WithdrawInMinHold,
    /// A lease may outlive the client, so each registration is merged into the shared one of its list.
    Share,
}

/// A node's reply to a heartbeat.
pub(super) struct Registered {
    /// Whether the node has stored this client's registration.
    pub(super) added: bool,
    /// Whether the client's registration could not be stored because the server is at its memory limit.
    pub(super) is_full: bool,
    /// When this client's previous heartbeat wrote its registration, in milliseconds of the server's clock. Zero if the node has
    /// no such registration.
    pub(super) registered_at_millis: i64,
    pub(super) node: NodeReading,
    /// The server's place in replication. `None` unless the node can fail over.
    pub(super) replication: Option<Replication>,
    /// How many replicas are connected to the server.
    pub(super) replicas: u64,
    /// Whether the server has a replication backlog, which it keeps for an hour after its last replica has left.
    pub(super) has_backlog: bool,
    pub(super) others: Vec<OtherView>,
    /// The node's serialised Paxos state for changes of the node set (N4).
    pub(super) acceptor: String,
    /// Whether `quorlock init` has backdated the incarnation since this connection read it.
    pub(super) is_declared_new: bool,
}

impl Registered {
    /// Returns whether another attempt to register would change nothing.
    pub(super) fn is_final(&self) -> bool {
        self.added || self.is_full
    }
}

/// Another client's registration on the node.
pub(super) struct OtherView {
    /// The view as the node stores it.
    pub(super) text: String,
    pub(super) view: View,
    /// The time until the registration expires.
    pub(super) remaining: Duration,
    /// How long clients may still take locks with this view without another heartbeat.
    pub(super) fresh: Duration,
    /// The description of the client that needs this view longest.
    pub(super) user: String,
}

impl Registration {
    /// Sends `INFO` and the heartbeat script over `link`. Fails if the server's process or incarnation has changed since the
    /// connection was checked.
    pub(super) async fn send(&self, pipeline: &Pipeline, link: &Arc<Link>) -> Result<Registered, Fault> {
        let target = link.target();
        let keys = [
            format!("{}{VIEWS_SUFFIX}", target.prefix),
            target.record_key.to_string(),
            client_key(&target.prefix, self.client.id),
            format!("{}{SET_SUFFIX}", target.prefix),
        ];
        let arguments = self.arguments(link);
        let sent = pipeline.time().now();
        let mut by_digest = link.digest().is_some();
        let (info, reply) = loop {
            let has_sections = link.has_info_sections.load(Relaxed);
            let commands = [
                resp::command(if has_sections { INFO_SECTIONS } else { &["INFO"] }),
                if by_digest {
                    VIEWS.by_digest(&keys, &arguments)
                } else {
                    VIEWS.by_text(&keys, &arguments)
                },
            ];
            match pipeline.ask(link, &commands).await {
                Ok(mut replies) => {
                    let info = replies.first().and_then(Info::of).unwrap_or_default();
                    if !has_sections || info.has_heartbeat_sections() {
                        break (info, replies.pop().unwrap_or(Value::Nil));
                    }
                }
                Err(Fault::NoScript) if by_digest => {
                    by_digest = false;
                    continue;
                }
                Err(Fault::Server { .. }) if has_sections => {}
                Err(fault) => return Err(fault),
            }
            // A proxy may serve only one section at a time, whatever version it reports.
            link.has_info_sections.store(false, Relaxed);
        };
        if !link.is_same_process(&info) {
            pipeline.report(Event::ServerChanged(link.id));
            return Err(Fault::server_changed());
        }
        if reply == Value::Integer(ANSWER_OTHER_INCARNATION) {
            return Err(Fault::OtherMemory);
        }
        let registered = parse_reply(reply, target, &info)?;
        // A newer connection may lead to another server, whose clock this sample would distort.
        if pipeline.is_current(link) {
            pipeline.time().observe(sent, registered.node.now);
        }
        // Unreadable Paxos state might describe a change of the node set, so it cannot be ignored.
        if Acceptor::decode(&registered.acceptor).is_none() {
            return Err(unknown_format(&target.record_key));
        }
        Ok(registered)
    }

    fn arguments(&self, link: &Link) -> Vec<String> {
        let mode = match self.mode {
            Mode::Read => "read",
            Mode::Add => "add",
            Mode::Force => "keep",
        };
        let mut description = client_info::encode(self.client.info.as_ref(), self.locks);
        if self.client.info.is_some() {
            description += &client_info::window_field(self.window);
        }
        if self.has_held_lock {
            description += client_info::HELD_FIELD;
        }
        description += &self.further_nodes.encode();
        if self.is_own {
            description += &format!("{TEXT_OWNER_FIELD}{}", self.client.id);
        }
        let mut arguments = vec![
            Record::stamp(link.incarnation().id),
            mode.to_owned(),
            self.lifetime.as_millis().to_string(),
            self.view.clone(),
            description,
            self.fresh.as_millis().to_string(),
        ];
        arguments.extend(self.compatible.iter().cloned());
        arguments
    }
}

/// Replaces the node's membership record if that still equals `old`. Returns `false` if another client has changed it.
pub(super) async fn swap(
    pipeline: &Pipeline,
    link: &Arc<Link>,
    old: Option<&MembershipRecord>,
    new: &MembershipRecord,
) -> Result<bool, Fault> {
    let keys = [format!("{}{SET_SUFFIX}", link.target().prefix)];
    let arguments = [
        old.map(MembershipRecord::to_string).unwrap_or_default(),
        new.to_string(),
    ];
    let replies = pipeline.ask(link, &[resp::eval(SWAP, &keys, &arguments)]).await?;
    Ok(replies == [Value::Integer(1)])
}

fn parse_reply(reply: Value, target: &Target, info: &Info) -> Result<Registered, Fault> {
    let Value::List(parts) = reply else {
        return Err(malformed_reply());
    };
    let [added, registered_at, now, Value::List(others), record, set_record] = &parts[..] else {
        return Err(malformed_reply());
    };
    let set_record = match text(set_record)? {
        "" => None,
        stored => Some(
            stored
                .parse()
                .map_err(|()| unknown_format(&format!("{}{SET_SUFFIX}", target.prefix)))?,
        ),
    };
    let record = text(record)?;
    let (first_line, acceptor) = record.split_at(record.find('\n').unwrap_or(record.len()));
    let backdated = target.record.backdated_record();
    Ok(Registered {
        is_declared_new: backdated != target.record && first_line == backdated.to_string(),
        added: number(added)? == 1,
        is_full: false,
        replication: target.can_fail_over.then(|| replication(info)).flatten(),
        replicas: info.number("connected_slaves").unwrap_or(0),
        has_backlog: info.number("repl_backlog_active") == Some(1),
        acceptor: acceptor.to_owned(),
        registered_at_millis: number(registered_at)?,
        node: NodeReading {
            record: target.record.clone(),
            set_record,
            now: number(now)?,
            may_evict: may_evict(info),
            evictions: info.number("evicted_keys"),
        },
        others: others
            .as_chunks()
            .0
            .iter()
            .map(|fields| parse_other_view(fields, &target.prefix))
            .collect::<Result<_, Fault>>()?,
    })
}

fn parse_other_view([view, remaining, fresh, user]: &[Value; 4], prefix: &str) -> Result<OtherView, Fault> {
    let stored = text(view)?;
    Ok(OtherView {
        view: stored
            .parse()
            .map_err(|()| unknown_format(&format!("{prefix}{VIEWS_SUFFIX}")))?,
        text: stored.to_owned(),
        remaining: millis(remaining)?,
        fresh: millis(fresh)?,
        user: text(user)?.to_owned(),
    })
}

fn number(value: &Value) -> Result<i64, Fault> {
    value.as_i64().ok_or_else(malformed_reply)
}

fn text(value: &Value) -> Result<&str, Fault> {
    value.as_str().ok_or_else(malformed_reply)
}

fn millis(value: &Value) -> Result<Duration, Fault> {
    let millis = u64::try_from(number(value)?).map_err(|_| malformed_reply())?;
    Ok(Duration::from_millis(millis))
}

fn malformed_reply() -> Fault {
    Fault::protocol("the reply to a heartbeat lacks the registered node lists")
}

/// Makes all registrations expire within `longest`.
pub(crate) async fn shorten(node: &NodeHandle, longest: Duration) -> Result<(), Fault> {
    let prefix = &node.endpoint.prefix;
    let keys = [format!("{prefix}{VIEWS_SUFFIX}")];
    let arguments = [longest.as_millis().to_string(), prefix.to_string()];
    node.pipeline.ask_one(SHORTEN.by_text(&keys, &arguments)).await?;
    Ok(())
}

/// Removes the registrations that `client` owns.
pub(super) async fn leave(node: &NodeHandle, client: ClientId, departure: Departure) -> Result<(), Fault> {
    let prefix = &node.endpoint.prefix;
    let keys = [format!("{prefix}{VIEWS_SUFFIX}"), client_key(prefix, client)];
    let act = match departure {
        Departure::Withdraw => "withdraw",
        Departure::WithdrawInMinHold => "withdraw-in-min-hold",
        Departure::Share => "share",
    };
    let arguments = [client.to_string(), act.to_owned()];
    node.pipeline.ask_one(LEAVE.by_text(&keys, &arguments)).await?;
    Ok(())
}

/// Backdates the node's incarnation, which ends its restart guard.
pub(super) async fn date_back(node: &NodeHandle) -> Result<(), Fault> {
    let link = node.pipeline.connected()?;
    let backdated = link.incarnation().backdated_record().to_string();
    let keys = [link.target().record_key.to_string()];
    let arguments = [link.incarnation().to_string(), backdated.clone()];
    let reply = node.pipeline.ask_one(RECORD.by_text(&keys, &arguments)).await?;
    // The connection has cached the old start time, so the server must be probed again.
    node.pipeline.report(Event::ServerChanged(link.id));
    match reply {
        Value::List(parts) if parts.first().and_then(Value::as_str) == Some(&backdated) => Ok(()),
        _ => Err(Fault::OtherMemory),
    }
}

/// Reads the description (name, host, PID) that a client's heartbeats store on this node. `None` if there is none.
pub(crate) async fn client_description(node: &NodeHandle, client: ClientId) -> Result<Option<String>, Fault> {
    let key = client_key(&node.endpoint.prefix, client);
    let stored = node.pipeline.ask_one(resp::command(&["GET", &key])).await?;
    // The value is `<time of the heartbeat> <description> <node list>`.
    let description = stored.as_str().and_then(|text| text.split(' ').nth(1));
    Ok(description.map(str::to_owned))
}

pub(crate) fn client_key(prefix: &str, client: ClientId) -> String {
    format!("{prefix}{client}{CLIENT_SUFFIX}")
}
