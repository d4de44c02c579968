//! An in-memory Redis server. It parses RESP, runs the Lua scripts that clients send, and keeps their subscriptions.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::Write;

use quorlock::simulation::OwnerToken;

use super::network::ConnectionId;
use crate::node_model::{self, Keyspace, Resp, Runner};

thread_local! {
    /// The compiled scripts of all servers, by digest.
    static SCRIPTS: RefCell<HashMap<String, Runner>> = RefCell::default();
}

pub(super) struct Server {
    pub(super) keyspace: Keyspace,
    /// Whether the server reports `appendonly yes` with `appendfsync always`.
    pub(super) is_durable: bool,
    /// Its `maxmemory-policy`.
    pub(super) policy: &'static str,
    pub(super) run_id: u64,
    /// The replication ID of the former master if the server is a promoted replica, and otherwise zero.
    pub(super) former_master: u64,
    pub(super) evicted: usize,
    /// The digests in the server's script cache.
    pub(super) scripts: BTreeSet<String>,
    /// What happened to lock requests, until the network moves it to the log.
    pub(super) events: Vec<&'static str>,
    /// The owners and keys of plain acquires that the script has not repeated, and whether the `SET` succeeded.
    pub(super) plain_sets: BTreeMap<(OwnerToken, Vec<u8>), bool>,
    /// The channels of each connection that has any. The keyspace has the count for each channel, which `PUBLISH` returns.
    pub(super) subscriptions: BTreeMap<ConnectionId, BTreeSet<String>>,
    /// The encoded messages for subscribers, until the network takes them.
    pub(super) messages: Vec<(ConnectionId, Vec<u8>)>,
    /// The name of a lock, and the number of script calls and plain acquires that had one of its keys.
    pub(super) counted_lock: Option<&'static str>,
    pub(super) counted_calls: u64,
    pub(super) infos: u64,
}

impl Server {
    pub(super) fn new(run_id: u64, is_durable: bool, policy: &'static str) -> Server {
        let mut server = Server {
            keyspace: Keyspace::default(),
            is_durable,
            policy,
            run_id,
            former_master: 0,
            evicted: 0,
            scripts: BTreeSet::new(),
            events: Vec::new(),
            plain_sets: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            messages: Vec::new(),
            counted_lock: None,
            counted_calls: 0,
            infos: 0,
        };
        server.write_info();
        server
    }

    /// Updates the reply to `INFO` from the fields. Call this after changing a field.
    pub(super) fn write_info(&mut self) {
        let Server {
            run_id,
            former_master,
            policy,
            evicted,
            ..
        } = *self;
        let limit = if policy == "noeviction" { 0 } else { 1 << 23 };
        self.keyspace.info = [
            ("server", format!("redis_version:7.0.15\r\nrun_id:{run_id:040x}")),
            (
                "memory",
                format!("maxmemory:{limit}\r\nmaxmemory_policy:{policy}"),
            ),
            (
                "persistence",
                format!("aof_enabled:{}", u8::from(self.is_durable)),
            ),
            ("stats", format!("evicted_keys:{evicted}")),
            (
                "replication",
                format!("role:master\r\nmaster_replid2:{former_master:040x}"),
            ),
        ]
        .into();
    }

    /// Executes whole commands when its clock shows `now`, in microseconds. Returns the replies.
    pub(super) fn serve(&mut self, from: ConnectionId, now: i64, mut commands: &[u8]) -> Vec<u8> {
        self.keyspace.now = now;
        let mut replies = Vec::new();
        while !commands.is_empty() {
            let words = (0..length(&mut commands)).map(|_| {
                let length = length(&mut commands);
                &commands.split_off(..length + 2).expect("a whole word")[..length]
            });
            match &Vec::from_iter(words)[..] {
                [b"SUBSCRIBE", channels @ ..] => {
                    for channel in channels {
                        encode(
                            &self.subscribe(from, str::from_utf8(channel).unwrap()),
                            &mut replies,
                        );
                    }
                }
                command => encode(&self.execute(from, command), &mut replies),
            }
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
    fn publish(&mut self) {
        for (channel, text) in std::mem::take(&mut self.keyspace.effects).published {
            let channel = str::from_utf8(&channel).unwrap();
            let mut message = Vec::new();
            let parts = vec![bulk("message"), bulk(channel), Resp::Bulk(text)];
            encode(&Resp::Array(parts), &mut message);
            for (connection, channels) in &self.subscriptions {
                if channels.contains(channel) {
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
        self.infos += u64::from(command[0] == b"INFO");
        match command {
            [b"UNSUBSCRIBE", channel] => self.unsubscribe(from, str::from_utf8(channel).unwrap()),
            [b"PING"] if self.subscriptions.contains_key(&from) => Resp::Array(vec![bulk("pong"), bulk("")]),
            [b"PING"] => Resp::Status("PONG"),
            [b"CLIENT", ..] => Resp::Status("OK"),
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
                    self.note_plain_set(command, &reply);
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

    fn note_plain_set(&mut self, command: &[&[u8]], reply: &Resp) {
        if let [b"SET", key, value, b"NX", b"PX", _] = command
            && let Some(owner) = owner(value)
        {
            self.events.push("plain SET");
            self.plain_sets.insert((owner, key.to_vec()), *reply != Resp::Nil);
        }
    }

    /// Notes the acquires in a call of the lock script that were sent as plain commands before (A10).
    fn note_repeats(&mut self, keys: &[&[u8]], requests: &[&[u8]]) {
        let requests = Vec::from_iter(keys.iter().zip(requests));
        for (place, (key, request)) in requests.iter().enumerate() {
            let [b'a' | b's', rest @ ..] = request else {
                continue;
            };
            let Some(acquirer) = owner(rest) else { continue };
            let is_deleted = requests[..place].iter().any(|(its_key, earlier)| {
                its_key == key && earlier.strip_prefix(b"r").and_then(owner) == Some(acquirer)
            });
            self.events
                .push(match self.plain_sets.remove(&(acquirer, key.to_vec())) {
                    None => continue,
                    Some(false) => "plain SET refused, and repeated in the script",
                    Some(true) if is_deleted => "void key deleted, and repeated in the script",
                    Some(true) => "plain SET resent to the script",
                });
        }
    }

    /// Returns the script's digest.
    fn load(&mut self, text: &[u8]) -> String {
        let digest = sha1_smol::Sha1::from(text).digest().to_string();
        SCRIPTS.with_borrow_mut(|scripts| {
            let compile = || Runner::new(str::from_utf8(text).unwrap()).unwrap();
            scripts.entry(digest.clone()).or_insert_with(compile);
        });
        self.scripts.insert(digest.clone());
        digest
    }

    fn run(&mut self, digest: &str, words: &[&[u8]]) -> Resp {
        if !self.scripts.contains(digest) {
            return Resp::Error("NOSCRIPT No matching script. Please use EVAL.".into());
        }
        let (keys, args) = words[1..].split_at(number(words[0]));
        let reply = SCRIPTS.with_borrow(|scripts| {
            scripts[digest].run(&mut self.keyspace, keys.iter().copied(), args.iter().copied())
        });
        match &reply {
            // A script error is a bug: no other application writes to this server, and there are no ACLs.
            Resp::Error(error) => panic!("a script has failed: {error}"),
            Resp::Array(answers) => {
                self.note_repeats(keys, args);
                self.note_rejections(args, answers);
            }
            _ => {}
        }
        reply
    }

    /// The lock script returns one answer for each request. `lock.lua` defines the codes.
    fn note_rejections(&mut self, requests: &[&[u8]], answers: &[Resp]) {
        for (request, answer) in requests.iter().zip(answers) {
            let reason = match answer {
                Resp::Integer(-1) => "late request rejected",
                Resp::Integer(-4) => "rejected by another incarnation",
                Resp::Integer(-5) => "rejected by the restart guard",
                _ => continue,
            };
            if acquiring_or_extending_owner(request).is_some() {
                self.events.push(reason);
            }
        }
    }
}

/// Returns the owner token if `request` is an acquire or an extension. `lock.lua` describes the format of a request.
pub(super) fn acquiring_or_extending_owner(request: &[u8]) -> Option<OwnerToken> {
    let [b'a' | b'A' | b's' | b'S' | b'e', rest @ ..] = request else {
        return None;
    };
    owner(rest)
}

/// Parses the owner token at the beginning of `text`.
pub(super) fn owner(text: &[u8]) -> Option<OwnerToken> {
    OwnerToken::from_value(str::from_utf8(text.get(..36)?).ok()?)
}

/// Consumes the header of a RESP array or bulk string, and returns the length in it.
fn length(bytes: &mut &[u8]) -> usize {
    let end = bytes
        .iter()
        .position(|byte| *byte == b'\r')
        .expect("a whole line");
    number(&bytes.split_off(..end + 2).unwrap()[1..end])
}

fn bulk(text: &str) -> Resp {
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
