//! An in-memory Redis keyspace. It implements the commands that the scripts use, with Redis' replies, on a clock that the caller sets.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

type Bytes = Arc<[u8]>;
type Error = Cow<'static, str>;

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resp {
    Nil,
    Status(&'static str),
    Integer(i64),
    Bulk(Bytes),
    Error(Error),
    Array(Vec<Resp>),
}

/// Why the server refuses commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trouble {
    #[default]
    None,
    /// The server is a replica.
    ReadOnly,
    OutOfMemory,
    /// The user may not run this command.
    Forbidden(&'static str),
    /// The user may not use the keys that end like this.
    ForbiddenKeys(&'static str),
}

/// Effects of a command besides its reply.
#[derive(Debug, Default)]
pub struct Effects {
    /// The Pub/Sub messages that were published, each with its channel.
    pub published: Vec<(Bytes, Bytes)>,
    /// Keys that were found to have expired.
    pub expired: Vec<Bytes>,
}

#[derive(Clone, Debug)]
struct Entry {
    value: Data,
    /// The expiry, in milliseconds since 1970.
    expires: Option<i64>,
}

#[derive(Clone, Debug)]
enum Data {
    Text(Bytes),
    /// A list, of which only the length is stored. Tests use it as a key of the wrong type.
    List(i64),
}

type Entries = BTreeMap<Bytes, Entry>;

#[derive(Clone, Debug, Default)]
pub struct Snapshot(Arc<Entries>);

#[derive(Debug, Default)]
pub struct Keyspace {
    entries: Arc<Entries>,
    /// The server's clock, in microseconds since 1970. It may be set backward.
    pub now: i64,
    pub trouble: Trouble,
    /// The number of subscribers of each Pub/Sub channel.
    pub subscribers: BTreeMap<String, u32>,
    pub effects: Effects,
    /// How many commands have run.
    pub commands: u64,
    /// The sections of `INFO`, by their names in lower case.
    pub info: BTreeMap<&'static str, String>,
}

const WRONG_TYPE: Error = Cow::Borrowed("WRONGTYPE Operation against a key holding the wrong kind of value");
const NOT_AN_INTEGER: Error = Cow::Borrowed("ERR value is not an integer or out of range");
const OVERFLOW: Error = Cow::Borrowed("ERR increment or decrement would overflow");
const SYNTAX: Error = Cow::Borrowed("ERR syntax error");

impl Keyspace {
    pub fn snapshot(&self) -> Snapshot {
        Snapshot(self.entries.clone())
    }

    pub fn restore(&mut self, snapshot: Snapshot) {
        self.entries = snapshot.0;
    }

    /// Removes all expired keys.
    pub fn sweep(&mut self) {
        let keys: Vec<Bytes> = self.entries.keys().cloned().collect();
        for key in &keys {
            self.live(key);
        }
    }

    /// Deletes the keys for which `should_evict(key, has_expiry)` is true. Returns their number.
    pub fn evict(&mut self, should_evict: impl Fn(&[u8], bool) -> bool) -> usize {
        self.sweep();
        let before = self.entries.len();
        self.entries_mut()
            .retain(|key, entry| !should_evict(key, entry.expires.is_some()));
        before - self.entries.len()
    }

    /// Returns the keys that match a pattern of `SCAN`.
    pub fn keys(&mut self, pattern: &[u8]) -> impl Iterator<Item = Bytes> {
        self.sweep();
        self.entries.keys().filter(|key| is_match(pattern, key)).cloned()
    }

    /// Returns the strings that have not expired.
    pub fn strings(&self) -> impl Iterator<Item = (&str, &str)> {
        let text = |bytes| std::str::from_utf8(bytes).ok();
        self.entries
            .iter()
            .filter_map(move |(key, entry)| match &entry.value {
                Data::Text(value) if !self.is_expired(entry) => Some((text(key)?, text(value)?)),
                _ => None,
            })
    }

    /// Returns the string at `key`; `None` if there is none, or it has expired.
    pub fn string(&self, key: &str) -> Option<&str> {
        let entry = self.entries.get(key.as_bytes())?;
        match &entry.value {
            Data::Text(value) if !self.is_expired(entry) => std::str::from_utf8(value).ok(),
            _ => None,
        }
    }

    /// Runs one command.
    pub fn execute(&mut self, call: &[impl AsRef<[u8]>]) -> Resp {
        let Some((name, args)) = call.split_first() else {
            return Resp::Error("ERR Please specify at least one argument for this redis.call() call".into());
        };
        self.commands += 1;
        let name = name.as_ref().to_ascii_uppercase();
        self.refusal(&name, args)
            .map_or_else(|| self.run(&name, args), Err)
            .unwrap_or_else(Resp::Error)
    }

    fn refusal(&self, name: &[u8], args: &[impl AsRef<[u8]>]) -> Option<Error> {
        let adds = matches!(
            name,
            b"SET" | b"APPEND" | b"INCR" | b"INCRBY" | b"BITFIELD" | b"RPUSH"
        );
        let writes = adds || matches!(name, b"DEL" | b"PEXPIRE" | b"PERSIST");
        match self.trouble {
            Trouble::ReadOnly if writes => {
                Some("READONLY You can't write against a read only replica.".into())
            }
            Trouble::OutOfMemory if adds => {
                Some("OOM command not allowed when used memory > 'maxmemory'.".into())
            }
            Trouble::Forbidden(command) if name == command.as_bytes() => {
                Some("ERR The user executing the script can't run this command or subcommand".into())
            }
            Trouble::ForbiddenKeys(end) if args.iter().any(|arg| arg.as_ref().ends_with(end.as_bytes())) => {
                Some("ERR The user executing the script can't access at least one of the keys".into())
            }
            _ => None,
        }
    }

    fn run<A: AsRef<[u8]>>(&mut self, name: &[u8], args: &[A]) -> Result<Resp, Error> {
        Ok(match (name, args) {
            (b"TIME", []) => {
                let number = |number: i64| Resp::Bulk(number.to_string().into_bytes().into());
                Resp::Array(vec![number(self.now / 1_000_000), number(self.now % 1_000_000)])
            }
            (b"SET", [key, value, options @ ..]) => self.set(key.as_ref(), value.as_ref(), options)?,
            (b"GET", [key]) => self.text(key.as_ref())?.map_or(Resp::Nil, Resp::Bulk),
            (b"APPEND", [key, tail]) => {
                let text = [&self.text(key.as_ref())?.unwrap_or_default()[..], tail.as_ref()].concat();
                let length = text.len() as i64;
                self.put(key.as_ref(), Data::Text(text.into()));
                Resp::Integer(length)
            }
            (b"GETRANGE", [key, from, to]) => {
                let text = self.text(key.as_ref())?.unwrap_or_default();
                let place = |digits: &A| usize::try_from(integer(digits.as_ref())?).ok();
                let (from, to) = place(from).zip(place(to)).ok_or(NOT_AN_INTEGER)?;
                Resp::Bulk(text.get(from..text.len().min(to + 1)).unwrap_or_default().into())
            }
            (b"MGET", [_, ..]) => {
                let texts = args.iter().map(|key| self.text(key.as_ref()).ok().flatten());
                Resp::Array(texts.map(|text| text.map_or(Resp::Nil, Resp::Bulk)).collect())
            }
            (b"DEL", [_, ..]) => Resp::Integer(self.count(args, |this, key| {
                this.live(key).is_some() && this.entries_mut().remove(key).is_some()
            })),
            (b"EXISTS", [_, ..]) => Resp::Integer(self.count(args, |this, key| this.live(key).is_some())),
            (b"INCR", [key]) => Resp::Integer(self.add(key.as_ref(), 1)?),
            (b"INCRBY", [key, by]) => {
                let by = integer(by.as_ref()).ok_or(NOT_AN_INTEGER)?;
                Resp::Integer(self.add(key.as_ref(), by)?)
            }
            (b"BITFIELD", [key, operations @ ..]) => self.bitfield(key.as_ref(), operations)?,
            (b"RPUSH", [key, _, ..]) => {
                let length = self.list_length(key.as_ref())? + args.len() as i64 - 1;
                self.put(key.as_ref(), Data::List(length));
                Resp::Integer(length)
            }
            (b"LLEN", [key]) => Resp::Integer(self.list_length(key.as_ref())?),
            (b"PTTL", [key]) => Resp::Integer(match self.live(key.as_ref()).map(|entry| entry.expires) {
                None => -2,
                Some(None) => -1,
                Some(Some(expires)) => (expires - self.millis()).max(0),
            }),
            (b"PEXPIRE", [key, ttl]) => {
                let ttl = integer(ttl.as_ref()).ok_or(NOT_AN_INTEGER)?;
                let expires =
                    (self.millis().checked_add(ttl)).ok_or("ERR invalid expire time in 'pexpire' command")?;
                let is_there = self.live(key.as_ref()).is_some();
                if is_there && ttl <= 0 {
                    self.entries_mut().remove(key.as_ref());
                } else if let Some(entry) = self.entries_mut().get_mut(key.as_ref()) {
                    entry.expires = Some(expires);
                }
                Resp::Integer(is_there.into())
            }
            (b"PERSIST", [key]) => {
                self.live(key.as_ref());
                let entry = self.entries_mut().get_mut(key.as_ref());
                let expires = entry.and_then(|entry| entry.expires.take());
                Resp::Integer(expires.is_some().into())
            }
            (b"PUBLISH", [channel, message]) => {
                let (channel, message) = (channel.as_ref(), message.as_ref());
                self.effects.published.push((channel.into(), message.into()));
                Resp::Integer(self.subscribers(channel))
            }
            (b"INFO", _) => {
                let is_named = |name: &str| {
                    args.iter()
                        .any(|arg| arg.as_ref().eq_ignore_ascii_case(name.as_bytes()))
                };
                let sections = self
                    .info
                    .iter()
                    .filter(|(name, _)| args.is_empty() || is_named(name));
                let text: String = sections
                    .map(|(name, text)| format!("# {name}\r\n{text}\r\n"))
                    .collect();
                Resp::Bulk(text.as_bytes().into())
            }
            // All keys come in one page.
            (b"SCAN", [_, _, pattern, ..]) => {
                let keys = self.keys(pattern.as_ref()).map(Resp::Bulk).collect();
                Resp::Array(vec![Resp::Bulk(b"0"[..].into()), Resp::Array(keys)])
            }
            _ => return Err("ERR unknown command, or wrong number of arguments".into()),
        })
    }

    fn set(&mut self, key: &[u8], value: &[u8], options: &[impl AsRef<[u8]>]) -> Result<Resp, Error> {
        let mut is_nx = false;
        let mut is_get = false;
        let mut expires = None;
        let mut options = options.iter().map(AsRef::as_ref);
        while let Some(option) = options.next() {
            if option.eq_ignore_ascii_case(b"NX") {
                is_nx = true;
            } else if option.eq_ignore_ascii_case(b"GET") {
                is_get = true;
            } else if option.eq_ignore_ascii_case(b"PX") {
                let ttl = integer(options.next().ok_or(SYNTAX)?).ok_or(NOT_AN_INTEGER)?;
                let at = self.millis().checked_add(ttl).filter(|_| ttl > 0);
                expires = Some(at.ok_or("ERR invalid expire time in 'set' command")?);
            } else if option.eq_ignore_ascii_case(b"PXAT") {
                expires = Some(integer(options.next().ok_or(SYNTAX)?).ok_or(NOT_AN_INTEGER)?);
            } else {
                return Err(SYNTAX);
            }
        }
        if self.live(key).is_some() && is_nx {
            return Ok(Resp::Nil);
        }
        let reply = if is_get {
            self.text(key)?.map_or(Resp::Nil, Resp::Bulk)
        } else {
            Resp::Status("OK")
        };
        let value = Data::Text(value.into());
        self.entries_mut().insert(key.into(), Entry { value, expires });
        Ok(reply)
    }

    fn text(&mut self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match self.live(key).map(|entry| &entry.value) {
            None => Ok(None),
            Some(Data::Text(value)) => Ok(Some(value.clone())),
            Some(Data::List(_)) => Err(WRONG_TYPE),
        }
    }

    /// Implements `INCRBY`, which keeps the key's expiry.
    fn add(&mut self, key: &[u8], by: i64) -> Result<i64, Error> {
        let number = match self.text(key)? {
            Some(text) => integer(&text).ok_or(NOT_AN_INTEGER)?,
            None => 0,
        };
        let sum = number.checked_add(by).ok_or(OVERFLOW)?;
        let value = Data::Text(sum.to_string().into_bytes().into());
        self.put(key, value);
        Ok(sum)
    }

    /// Implements `BITFIELD` for the table of fencing counters: `GET`, `SET` and a saturating `INCRBY`, on the lower 53 bits of 8 bytes.
    fn bitfield(&mut self, key: &[u8], operations: &[impl AsRef<[u8]>]) -> Result<Resp, Error> {
        const LARGEST: i64 = (1 << 53) - 1;
        let words: Vec<&[u8]> = operations.iter().map(AsRef::as_ref).collect();
        let mut rest = words.trim_prefix(&[&b"OVERFLOW"[..], b"SAT"]);
        let mut table = self.text(key)?.unwrap_or_default().to_vec();
        let mut has_written = false;
        let mut replies = Vec::new();
        while let [operation, b"u53", offset, behind @ ..] = rest {
            let offset = integer(offset).and_then(|offset| usize::try_from(offset).ok());
            let start = offset.filter(|offset| offset % 64 == 11).ok_or(SYNTAX)? / 8 - 1;
            let bytes = std::array::from_fn(|place| table.get(start + place).copied().unwrap_or(0));
            let old = i64::from_be_bytes(bytes) & LARGEST;
            rest = behind;
            if *operation == b"GET" {
                replies.push(Resp::Integer(old));
                continue;
            }
            let number = integer(rest.split_off_first().ok_or(SYNTAX)?).ok_or(NOT_AN_INTEGER)?;
            let (new, reply) = match *operation {
                b"SET" => (number, old),
                b"INCRBY" => {
                    let sum = old.saturating_add(number).clamp(0, LARGEST);
                    (sum, sum)
                }
                _ => return Err(SYNTAX),
            };
            table.resize(table.len().max(start + 8), 0);
            table[start..start + 8].copy_from_slice(&new.to_be_bytes());
            has_written = true;
            replies.push(Resp::Integer(reply));
        }
        if !rest.is_empty() {
            return Err(SYNTAX);
        }
        if has_written {
            self.put(key, Data::Text(table.into()));
        }
        Ok(Resp::Array(replies))
    }

    fn list_length(&mut self, key: &[u8]) -> Result<i64, Error> {
        match self.live(key).map(|entry| &entry.value) {
            None => Ok(0),
            Some(Data::List(length)) => Ok(*length),
            Some(Data::Text(_)) => Err(WRONG_TYPE),
        }
    }

    /// Sets a key's value without changing its expiry.
    fn put(&mut self, key: &[u8], value: Data) {
        let expires = self.entries.get(key).and_then(|entry| entry.expires);
        self.entries_mut().insert(key.into(), Entry { value, expires });
    }

    fn count<A: AsRef<[u8]>>(&mut self, keys: &[A], is: impl Fn(&mut Self, &[u8]) -> bool) -> i64 {
        keys.iter().filter(|key| is(self, key.as_ref())).count() as i64
    }

    /// Returns the entry at `key`. An expired entry is removed instead, as Redis does on access.
    fn live(&mut self, key: &[u8]) -> Option<&Entry> {
        if self.entries.get(key).is_some_and(|entry| self.is_expired(entry)) {
            self.entries_mut().remove(key);
            self.effects.expired.push(key.into());
        }
        self.entries.get(key)
    }

    fn is_expired(&self, entry: &Entry) -> bool {
        entry.expires.is_some_and(|expires| self.millis() > expires)
    }

    fn millis(&self) -> i64 {
        self.now / 1_000
    }

    fn subscribers(&self, channel: &[u8]) -> i64 {
        let known = std::str::from_utf8(channel).ok();
        known
            .and_then(|channel| self.subscribers.get(channel))
            .map_or(0, |count| i64::from(*count))
    }

    fn entries_mut(&mut self) -> &mut Entries {
        Arc::make_mut(&mut self.entries)
    }
}

/// Parses an integer as strictly as Redis: no plus sign, no leading zeros, and no "-0".
fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.trim_prefix(b"-");
    match digits {
        [b'0'] if digits.len() < text.len() => None,
        [b'0', _, ..] | [b'+', ..] => None,
        _ => std::str::from_utf8(text).ok()?.parse().ok(),
    }
}

/// Matches a pattern of `SCAN`.
fn is_match(pattern: &[u8], key: &[u8]) -> bool {
    match (pattern, key) {
        ([b'*', rest @ ..], _) => (0..=key.len()).any(|from| is_match(rest, &key[from..])),
        ([b'?', rest @ ..], [_, key @ ..]) => is_match(rest, key),
        ([b'[', rest @ ..], [found, key @ ..]) => {
            let end = rest.iter().position(|byte| *byte == b']').unwrap_or(rest.len());
            let is_there = match &rest[..end] {
                [b'^', class @ ..] => !is_in(class, *found),
                class => is_in(class, *found),
            };
            is_there && is_match(rest.get(end + 1..).unwrap_or_default(), key)
        }
        ([b'\\', wanted, rest @ ..] | [wanted, rest @ ..], [found, key @ ..]) => {
            wanted == found && is_match(rest, key)
        }
        _ => pattern.is_empty() && key.is_empty(),
    }
}

/// Returns whether a character class, such as `a-z_`, contains this byte.
fn is_in(class: &[u8], byte: u8) -> bool {
    match class {
        [from, b'-', to, rest @ ..] => (*from..=*to).contains(&byte) || is_in(rest, byte),
        [one, rest @ ..] => *one == byte || is_in(rest, byte),
        [] => false,
    }
}
