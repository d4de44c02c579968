//! A heartbeat on one node: registers this client's list of nodes, reads the other lists, and keeps the set record (M4, M8).

use std::sync::Arc;
use std::time::Duration;

use crate::node::{ClientId, ClientInfo, Fault, LocalClient};
use crate::options::{CLIENT_SUFFIX, RECORD_SUFFIX, SET_SUFFIX, VIEWS_SUFFIX};
use crate::protocol::set::acceptor::Acceptor;
use crate::protocol::set::incarnation::Record;
use crate::protocol::set::record::{SetRecord, Sighting};
use crate::protocol::set::view::View;
use crate::redis::connection::link::Link;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::connection::probe::info::Info;
use crate::redis::connection::probe::settings::eviction_policy;
use crate::redis::scripts::answer::OTHER_INCARNATION;
use crate::redis::scripts::lock::Target;
use crate::redis::scripts::{RECORD, SHORTEN, SWAP, VIEWS, client_info};
use crate::redis::wire::fault::unknown_format;
use crate::redis::wire::resp::{self, Value};

/// A request to register a list, or to read the other lists only.
#[derive(Clone)]
pub(crate) struct Registration {
    pub(crate) act: Act,
    /// How long the list counts as in use.
    pub(crate) lifetime: Duration,
    /// How long this client may take locks without another heartbeat.
    pub(crate) fresh: Duration,
    /// This client's list, in its written form.
    pub(crate) view: String,
    /// Other lists that are no conflict with this one.
    pub(crate) compatible: Vec<String>,
    /// Whether the client may take the registration back.
    pub(crate) is_own: bool,
    /// The guard window that the client uses.
    pub(crate) window: Duration,
    /// How many locks this client holds.
    pub(crate) locks: usize,
    /// Whether this client has ever held a lock. On emptied nodes, nothing else shows that they are not new.
    pub(crate) has_held_lock: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Act {
    Read,
    /// Adds the list, unless an unknown list is there.
    Add,
    /// Adds the list whatever is there: leases are held.
    Keep,
}

pub(crate) struct Registered {
    pub(crate) added: bool,
    /// The list could not be added, because the node is at its memory limit.
    pub(crate) is_full: bool,
    /// When this client registered there before, in milliseconds of the node's clock. Zero if the node does not know.
    pub(crate) registered_at_millis: i64,
    pub(crate) node: Sighting,
    pub(crate) others: Vec<Other>,
    /// The node's state as an acceptor, in its written form (N4).
    pub(crate) acceptor: String,
}

/// Another list in use.
pub(crate) struct Other {
    /// The list in its written form.
    pub(crate) text: String,
    pub(crate) view: View,
    pub(crate) remaining: Duration,
    /// How long clients may take locks under the list without another heartbeat.
    pub(crate) fresh: Duration,
    pub(crate) user: String,
}

pub(crate) struct Registrar {
    id: ClientId,
    /// This client's description. `None` if the client is anonymous.
    client: Option<ClientInfo>,
}

impl Registrar {
    pub(crate) fn new(client: LocalClient) -> Registrar {
        Registrar {
            id: client.id,
            client: client.info,
        }
    }

    /// Sends the request to the link's node. Fails if the node has another incarnation than the link.
    pub(crate) async fn register(
        &self,
        pipeline: &Pipeline,
        link: &Arc<Link>,
        registration: &Registration,
    ) -> Result<Registered, Fault> {
        let Target {
            prefix, record_key, ..
        } = link.target();
        let keys = [
            format!("{prefix}{VIEWS_SUFFIX}"),
            record_key.to_string(),
            client_key(prefix, self.id),
            format!("{prefix}{SET_SUFFIX}"),
        ];
        let act = match registration.act {
            Act::Read => "read",
            Act::Add => "add",
            Act::Keep => "keep",
        };
        let mut who = client_info::encode(self.client.as_ref(), registration.locks);
        if self.client.is_some() {
            who += &client_info::window_field(registration.window);
        }
        if registration.has_held_lock {
            who += client_info::HELD_FIELD;
        }
        if registration.is_own {
            who += &format!("&own={}", self.id);
        }
        let mut args = vec![
            Record::stamp(link.incarnation().id),
            act.to_owned(),
            registration.lifetime.as_millis().to_string(),
            registration.view.clone(),
            who,
            registration.fresh.as_millis().to_string(),
        ];
        args.extend(registration.compatible.iter().cloned());
        let ask = async |call| pipeline.ask(link, &[resp::command(&["INFO"]), call]).await;
        let sent = pipeline.time().now();
        let by_digest = match link.digest() {
            Some(_) => ask(VIEWS.by_digest(&keys, &args)).await,
            None => Err(Fault::NoScript),
        };
        let mut replies = match by_digest {
            Err(Fault::NoScript) => ask(VIEWS.by_text(&keys, &args)).await?.into_iter(),
            replies => replies?.into_iter(),
        };
        let info = replies.next().unwrap_or(Value::Nil);
        let info = Info::read(info.as_str().unwrap_or_default());
        link.check_process(&info)?;
        let answer = replies.next().unwrap_or(Value::Nil);
        if answer == Value::Integer(OTHER_INCARNATION) {
            return Err(Fault::OtherMemory);
        }
        let registered = Registrar::read(answer, link.target(), &info)?;
        // A later connection may lead to another server, with another clock.
        if pipeline.is_current(link) {
            pipeline.time().observe(sent, registered.node.now);
        }
        match Acceptor::decode(&registered.acceptor) {
            Some(_) => Ok(registered),
            // The unreadable state may describe a change of the set.
            None => Err(unknown_format(&link.target().record_key)),
        }
    }

    /// Takes this client's own registrations back.
    pub(crate) async fn leave(&self, pipeline: &Pipeline, prefix: &str) -> Result<(), Fault> {
        shorten(pipeline, prefix, Duration::ZERO, Some(self.id)).await
    }

    /// Replaces the set record that a heartbeat over this link has read. Returns `false` if another client was faster.
    pub(crate) async fn swap(
        &self,
        pipeline: &Pipeline,
        link: &Arc<Link>,
        read: Option<&SetRecord>,
        new: &SetRecord,
    ) -> Result<bool, Fault> {
        let args = [
            read.map(SetRecord::to_string).unwrap_or_default(),
            new.to_string(),
        ];
        let command = resp::eval(SWAP, &[format!("{}{SET_SUFFIX}", link.target().prefix)], &args);
        Ok(pipeline.ask(link, &[command]).await? == [Value::Integer(1)])
    }

    fn read(answer: Value, Target { prefix, record, .. }: &Target, info: &Info) -> Result<Registered, Fault> {
        let Value::List(parts) = answer else {
            return Err(nonsense());
        };
        let [
            added,
            registered_at,
            now,
            Value::List(others),
            acceptor,
            set_record,
        ] = &parts[..]
        else {
            return Err(nonsense());
        };
        let number = |value: &Value| value.as_i64().ok_or_else(nonsense);
        let text = |value: &Value| value.as_str().map(str::to_owned).ok_or_else(nonsense);
        let millis = |value: &Value| {
            number(value)?
                .try_into()
                .map(Duration::from_millis)
                .map_err(|_| nonsense())
        };
        let other = |parts: &[Value]| {
            let written = text(&parts[0])?;
            Ok(Other {
                view: written
                    .parse()
                    .map_err(|()| unknown_format(&format!("{prefix}{VIEWS_SUFFIX}")))?,
                text: written,
                remaining: millis(&parts[1])?,
                fresh: millis(&parts[2])?,
                user: text(&parts[3])?,
            })
        };
        let set_record = Some(text(set_record)?)
            .filter(|text| !text.is_empty())
            .map(|text| text.parse());
        Ok(Registered {
            added: number(added)? == 1,
            is_full: false,
            acceptor: text(acceptor)?,
            registered_at_millis: number(registered_at)?,
            node: Sighting {
                record: record.clone(),
                set_record: set_record
                    .transpose()
                    .map_err(|()| unknown_format(&format!("{prefix}{SET_SUFFIX}")))?,
                now: number(now)?,
                may_evict: eviction_policy(info).is_some(),
                evictions: info.number("evicted_keys"),
            },
            others: others.chunks_exact(4).map(other).collect::<Result<_, Fault>>()?,
        })
    }
}

/// Lets registrations end after `longest` at the latest: all, or one client's own.
pub(crate) async fn shorten(
    pipeline: &Pipeline,
    prefix: &str,
    longest: Duration,
    of: Option<ClientId>,
) -> Result<(), Fault> {
    let keys = [format!("{prefix}{VIEWS_SUFFIX}")];
    let mut args = vec![longest.as_millis().to_string(), prefix.to_owned()];
    args.extend(of.map(|client| client.to_string()));
    pipeline
        .ask_one(resp::eval(SHORTEN, &keys, &args))
        .await
        .map(drop)
}

/// Backdates the connected node's record, so that no guard applies to it. The node is then probed again.
pub(crate) async fn date_back(pipeline: &Pipeline, prefix: &str) -> Result<(), Fault> {
    let link = pipeline.connected()?;
    let args = [
        link.incarnation().to_string(),
        link.incarnation().dated_back().to_string(),
    ];
    let command = RECORD.by_text(&[format!("{prefix}{RECORD_SUFFIX}")], &args);
    let is_written = match pipeline.ask_one(command).await? {
        Value::List(parts) => parts.first().and_then(Value::as_str) == Some(&args[1]),
        _ => false,
    };
    link.reprobe_if_changed(Some(&Fault::OtherMemory));
    is_written.then_some(()).ok_or(Fault::OtherMemory)
}

/// Reads a client's description. `None` if there is none.
pub(crate) async fn client_info(pipeline: &Pipeline, key: &str) -> Result<Option<ClientInfo>, Fault> {
    let description = description(pipeline, key).await?;
    Ok(description.as_deref().and_then(client_info::decode))
}

/// Reads whether a client has ever held a lock. `false` if the client is not registered.
pub(crate) async fn has_held_lock(pipeline: &Pipeline, key: &str) -> Result<bool, Fault> {
    let description = description(pipeline, key).await?;
    Ok(description.as_deref().is_some_and(client_info::has_held_lock))
}

async fn description(pipeline: &Pipeline, key: &str) -> Result<Option<String>, Fault> {
    // The value has the time of registration, the description, and the list of nodes.
    let registered = pipeline.ask_one(resp::command(&["GET", key])).await?;
    let word = registered.as_str().and_then(|text| text.split(' ').nth(1));
    Ok(word.map(str::to_owned))
}

/// Returns the key of a client's description.
pub(crate) fn client_key(prefix: &str, client: ClientId) -> String {
    format!("{prefix}{client}{CLIENT_SUFFIX}")
}

fn nonsense() -> Fault {
    Fault::Protocol {
        detail: "an answer to the registration without lists of nodes".into(),
    }
}
