//! An in-memory Redis server. It parses RESP, runs the Lua scripts that clients send, and keeps their subscriptions.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::rc::Rc;

use quorlock::simulation::{OwnerToken, lock_script};

use super::cluster;
use super::network::ConnectionId;
use super::observer::Observer;
use super::sentinel::Sentinel;
use crate::node_model::{self, Keyspace, Resp, Runner};

thread_local! {
    /// The compiled scripts of all servers.
    static SCRIPTS: RefCell<Vec<Rc<Script>>> = RefCell::default();
}

/// The policy of a server that evicts keys with an expiry, and whose `INFO` lacks the `maxmemory` settings.
pub(super) const HIDDEN_POLICY: &str = "hidden";

pub(super) struct Script {
    text: Vec<u8>,
    digest: String,
    is_lock_script: bool,
    runner: Runner,
}

impl Script {
    /// Each new connection sends the scripts, and comparing their texts is far cheaper than hashing them.
    fn of(text: &[u8]) -> Rc<Script> {
        SCRIPTS.with_borrow_mut(|scripts| {
            if let Some(known) = scripts.iter().find(|it| it.text == text) {
                return known.clone();
            }
            let source = str::from_utf8(text).unwrap();
            let script = Rc::new(Script {
                text: text.to_vec(),
                digest: sha1_smol::Sha1::from(text).digest().to_string(),
                is_lock_script: source.replace("'SPUBLISH'", "'PUBLISH'") == lock_script::text(),
                runner: Runner::new(source).unwrap(),
            });
            scripts.push(script.clone());
            script
        })
    }
}

pub(super) struct Server {
    pub(super) keyspace: Keyspace,
    /// Whether the server reports `appendonly yes` with `appendfsync always`.
    pub(super) is_durable: bool,
    /// Its `maxmemory-policy`.
    pub(super) policy: &'static str,
    pub(super) run_id: u64,
    /// The server's number in its cluster. `None` for a standalone server.
    pub(super) shard: Option<usize>,
    /// The number of shards that the server lists.
    pub(super) shards: usize,
    /// What the server reports as a sentinel. `None` if it is not a sentinel.
    pub(super) sentinel: Option<Sentinel>,
    /// The replication ID of the former master if the server is a promoted replica, and otherwise zero.
    pub(super) former_master: u64,
    /// Changes only the role that the server reports.
    pub(super) is_replica: bool,
    pub(super) replicas: usize,
    pub(super) has_backlog: bool,
    /// When the process started, in microseconds of its clock. If `None`, the server reports a day's uptime.
    pub(super) started_at: Option<i64>,
    pub(super) evicted: usize,
    /// The server's script cache, by digest.
    pub(super) scripts: BTreeMap<String, Rc<Script>>,
    pub(super) observer: Observer,
    /// The channels of each connection that has any. The keyspace has the count for each channel, which `PUBLISH` returns.
    pub(super) subscriptions: BTreeMap<ConnectionId, BTreeSet<String>>,
    /// The encoded messages for subscribers, until the network takes them.
    pub(super) messages: Vec<(ConnectionId, Vec<u8>)>,
    /// If false, no published message reaches a subscriber.
    pub(super) has_channels: bool,
    /// The name of a lock, and the number of script calls and plain acquires that had one of its keys.
    pub(super) counted_lock: Option<&'static str>,
    pub(super) counted_calls: u64,
    pub(super) infos: u64,
    pub(super) script_calls: u64,
    pub(super) unsubscribe_calls: u64,
}

impl Server {
    pub(super) fn new(run_id: u64, is_durable: bool, policy: &'static str) -> Server {
        let mut server = Server {
            keyspace: Keyspace::default(),
            is_durable,
            policy,
            run_id,
            shard: None,
            shards: cluster::SHARDS,
            sentinel: None,
            former_master: 0,
            is_replica: false,
            replicas: 0,
            has_backlog: false,
            started_at: None,
            evicted: 0,
            scripts: BTreeMap::new(),
            observer: Observer::default(),
            subscriptions: BTreeMap::new(),
            messages: Vec::new(),
            has_channels: true,
            counted_lock: None,
            counted_calls: 0,
            infos: 0,
            script_calls: 0,
            unsubscribe_calls: 0,
        };
        server.write_info();
        server
    }

    /// Updates the reply to `INFO` from the fields. Call this after changing a field.
    pub(super) fn write_info(&mut self) {
        let Server {
            run_id,
            former_master,
            replicas,
            policy,
            evicted,
            ..
        } = *self;
        let limit = if policy == "noeviction" { 0 } else { 1 << 23 };
        let memory = match policy {
            HIDDEN_POLICY => "used_memory:1000000".to_owned(),
            _ => format!("maxmemory:{limit}\r\nmaxmemory_policy:{policy}"),
        };
        let uptime = self
            .started_at
            .map_or(86_400, |start| self.keyspace.now / 1_000_000 - start / 1_000_000);
        let backlog = u8::from(self.has_backlog);
        let role = if self.is_replica { "slave" } else { "master" };
        // From version 7 on, a cluster's clients use sharded channels, which this server lacks.
        let version = if self.shard.is_some() { "6.2.14" } else { "7.0.15" };
        self.keyspace.info = [
            (
                "server",
                format!("redis_version:{version}\r\nrun_id:{run_id:040x}\r\nuptime_in_seconds:{uptime}"),
            ),
            ("memory", memory),
            (
                "persistence",
                format!("aof_enabled:{}", u8::from(self.is_durable)),
            ),
            ("stats", format!("evicted_keys:{evicted}")),
            (
                "replication",
                format!(
                    "role:{role}\r\nconnected_slaves:{replicas}\r\nmaster_replid2:{former_master:040x}\r\n\
                     repl_backlog_active:{backlog}"
                ),
            ),
        ]
        .into();
    }

    /// Executes whole commands when its clock shows `now`, in microseconds. Returns the replies.
    pub(super) fn serve(&mut self, from: ConnectionId, now: i64, mut commands: &[u8]) -> Vec<u8> {
        self.keyspace.now = now;
        if self.started_at.is_some() {
            self.write_info();
        }
        let mut replies = Vec::new();
        while !commands.is_empty() {
            match &take_command(&mut commands)[..] {
                [b"SUBSCRIBE", channels @ ..] => {
                    for channel in channels {
                        encode(
                            &self.subscribe(from, str::from_utf8(channel).unwrap()),
                            &mut replies,
                        );
                    }
                }
                [b"UNSUBSCRIBE", channels @ ..] => {
                    self.unsubscribe_calls += 1;
                    for channel in channels {
                        let reply = self.unsubscribe(from, str::from_utf8(channel).unwrap());
                        encode(&reply, &mut replies);
                    }
                }
                command => encode(&self.execute(from, command), &mut replies),
            }
            self.observer.note_effects(&self.keyspace);
            self.publish();
        }
        replies
    }

    fn subscribe(&mut self, connection: ConnectionId, channel: &str) -> Resp {
        let channels = self.subscriptions.entry(connection).or_default();
        if channels.insert(channel.into()) {
            *self.keyspace.subscribers.entry(channel.into()).or_default() += 1;
        }
        let count = Resp::Integer(channels.len() as i64);
        Resp::Array(vec![bulk("subscribe"), bulk(channel), count])
    }

    fn unsubscribe(&mut self, connection: ConnectionId, channel: &str) -> Resp {
        let channels = self.subscriptions.entry(connection).or_default();
        if channels.remove(channel) {
            *self.keyspace.subscribers.get_mut(channel).unwrap() -= 1;
        }
        let count = Resp::Integer(channels.len() as i64);
        if channels.is_empty() {
            self.subscriptions.remove(&connection);
        }
        Resp::Array(vec![bulk("unsubscribe"), bulk(channel), count])
    }

    /// Ends the subscriptions of the connections that have closed.
    pub(super) fn drop_subscribers(&mut self, is_closed: impl Fn(ConnectionId) -> bool) {
        let closed = self.subscriptions.keys().copied().filter(|id| is_closed(*id));
        for connection in Vec::from_iter(closed) {
            for channel in self.subscriptions[&connection].clone() {
                self.unsubscribe(connection, &channel);
            }
        }
    }

    /// Addresses what the last command has published to each subscriber.
    pub(super) fn publish(&mut self) {
        for (channel, text) in std::mem::take(&mut self.keyspace.effects).published {
            let channel = str::from_utf8(&channel).unwrap();
            let mut message = Vec::new();
            let parts = vec![bulk("message"), bulk(channel), Resp::Bulk(text)];
            encode(&Resp::Array(parts), &mut message);
            for (connection, channels) in &self.subscriptions {
                if self.has_channels && channels.contains(channel) {
                    self.messages.push((*connection, message.clone()));
                }
            }
        }
    }

    /// Returns each key and owner of a lock that has not expired when the clock shows `now`.
    pub(super) fn lock_owners(&mut self, now: i64) -> Vec<(String, OwnerToken)> {
        self.keyspace.now = now;
        let mut found = Vec::new();
        for (key, value) in self.keyspace.strings().filter(|(key, _)| !key.contains('#')) {
            found.extend(node_model::owners(value, now).map(|owner| (key.to_owned(), owner)));
        }
        found
    }

    fn execute(&mut self, from: ConnectionId, command: &[&[u8]]) -> Resp {
        self.count_call(command);
        self.script_calls += u64::from(command[0].starts_with(b"EVAL"));
        self.infos += u64::from(command[0] == b"INFO");
        match command {
            [b"PING"] if self.subscriptions.contains_key(&from) => Resp::Array(vec![bulk("pong"), bulk("")]),
            [b"PING"] => Resp::Status("PONG"),
            [b"CLIENT", ..] => Resp::Status("OK"),
            [b"CLUSTER", subcommand] => cluster::reply(self.shard.unwrap(), self.shards, subcommand),
            [b"SENTINEL", subcommand, ..] => self
                .sentinel
                .as_ref()
                .unwrap()
                .reply(subcommand, self.keyspace.now),
            [b"CONFIG", b"GET", b"*appendfsync*"] => Resp::Array(vec![bulk("appendfsync"), bulk("always")]),
            [b"SCRIPT", b"LOAD", text] => bulk(&self.load(text)),
            [b"EVAL", text, rest @ ..] => {
                let digest = self.load(text);
                self.run(&digest, rest)
            }
            [b"EVALSHA", digest, rest @ ..] => self.run(str::from_utf8(digest).unwrap(), rest),
            _ => match self.keyspace.execute(command) {
                Resp::Error(error) => panic!("{}: {error}", command[0].escape_ascii()),
                reply => {
                    self.observer.note_plain_set(command, &reply);
                    reply
                }
            },
        }
    }

    fn count_call(&mut self, command: &[&[u8]]) {
        let Some(name) = self.counted_lock else { return };
        let keys = match command {
            [b"EVAL" | b"EVALSHA", _, count, words @ ..] => &words[..number(count)],
            [b"SET", words @ ..] => &words[..1],
            _ => return,
        };
        let is_for_lock = keys.iter().any(|key| String::from_utf8_lossy(key).contains(name));
        self.counted_calls += u64::from(is_for_lock);
    }

    /// Returns the script's digest.
    fn load(&mut self, text: &[u8]) -> String {
        let script = Script::of(text);
        self.scripts.insert(script.digest.clone(), script.clone());
        script.digest.clone()
    }

    fn run(&mut self, digest: &str, words: &[&[u8]]) -> Resp {
        let Some(script) = self.scripts.get(digest) else {
            return Resp::Error("NOSCRIPT No matching script. Please use EVAL.".into());
        };
        let (keys, args) = words[1..].split_at(number(words[0]));
        let before = (!script.is_lock_script).then(|| Observer::record(&self.keyspace).to_owned());
        let reply = script
            .runner
            .run(&mut self.keyspace, keys.iter().copied(), args.iter().copied());
        match (&reply, before) {
            // A script error is a bug: no other application writes to this server, and there are no ACLs.
            (Resp::Error(error), _) => panic!("a script has failed: {error}"),
            (_, Some(before)) => self.observer.note_record(&before, &self.keyspace),
            (Resp::Array(answers), None) => self.observer.note_call(keys, args, answers),
            (answer, None) => self.observer.note_call(keys, args, std::slice::from_ref(answer)),
        }
        reply
    }
}

/// Consumes one command, and returns its words.
pub(super) fn take_command<'a>(bytes: &mut &'a [u8]) -> Vec<&'a [u8]> {
    let count = length(bytes);
    let mut words = Vec::with_capacity(count);
    while words.len() < count {
        let length = length(bytes);
        words.push(&bytes[..length]);
        *bytes = &bytes[length + 2..];
    }
    words
}

/// Consumes the header of a RESP array or bulk string, and returns the length in it.
fn length(bytes: &mut &[u8]) -> usize {
    // Without optimisation, iterators and `parse` would take much of a run's time.
    let (mut length, mut place) = (0, 1);
    while bytes[place] != b'\r' {
        length = 10 * length + usize::from(bytes[place] - b'0');
        place += 1;
    }
    *bytes = &bytes[place + 2..];
    length
}

pub(super) fn bulk(text: &str) -> Resp {
    Resp::Bulk(text.as_bytes().into())
}

fn number(digits: &[u8]) -> usize {
    str::from_utf8(digits).unwrap().parse().unwrap()
}

fn encode(reply: &Resp, to: &mut Vec<u8>) {
    match reply {
        Resp::Nil => write!(to, "$-1\r\n"),
        Resp::Status(text) => write!(to, "+{text}\r\n"),
        Resp::Integer(number) => write!(to, ":{number}\r\n"),
        Resp::Error(text) => write!(to, "-{text}\r\n"),
        Resp::Bulk(bytes) => {
            to.write_all(&[format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat())
        }
        Resp::Array(items) => {
            to.extend_from_slice(format!("*{}\r\n", items.len()).as_bytes());
            return items.iter().for_each(|item| encode(item, to));
        }
    }
    .unwrap();
}
