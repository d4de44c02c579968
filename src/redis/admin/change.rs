//! One node's side of a change of the node set: runs `change.lua`, and decodes its replies.
//!
//! The script's header describes its operations. Each one fails if the node may have lost its keys meanwhile, which shows in a new
//! incarnation. The algorithm is in `src/change/`.
//!
//! On a cluster, each node's keys have another hash tag. So marks are exported without the tag, and get it on import.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::counters;
use super::handle::NodeHandle;
use super::inspection::parse_mark;
use super::registrations::parse_lists;
use crate::node::{Agreement, Export, Fault, StoredMark, Swap};
use crate::options::{DONE_SUFFIX, RECORD_SUFFIX, SET_SUFFIX, VIEWS_SUFFIX, literal};
use crate::protocol::set::acceptor::Acceptor;
use crate::protocol::set::incarnation::{IncarnationId, Record};
use crate::protocol::set::record::MembershipRecord;
use crate::protocol::set::view::View;
use crate::redis::connection::probe::info::Info;
use crate::redis::scripts::marks::backup_key;
use crate::redis::scripts::names::{ANSWER_OTHER_INCARNATION, TEXT_MARK_SEPARATOR};
use crate::redis::scripts::{CHANGE, LISTS};
use crate::redis::wire::fault;
use crate::redis::wire::resp::{self, Value};
use crate::schedule::period;

/// The reply to `PTTL` for a key that never expires.
const NO_EXPIRY: i64 = -1;

impl NodeHandle {
    /// Returns the node's Paxos state and what a proposer needs to know about the node. Applies `swap` first, if there
    /// is one.
    pub(crate) async fn agreement(self, swap: Option<Swap>) -> Result<Agreement, Fault> {
        // Wait for the outcome of the first connection attempt.
        if self.pipeline.link().is_none() {
            self.pipeline.wait_for_first_status().await;
        }
        let record = self.pipeline.connected()?.incarnation().clone();
        let arguments = match swap {
            Some(swap) if swap.memory != record.id => return Err(Fault::OtherMemory),
            Some(swap) => vec![swap.expected, swap.new],
            None => Vec::new(),
        };
        let (answer, own_lists, membership_record) = tokio::try_join!(
            self.run(record.id, "state", Vec::new(), arguments),
            self.own_lists(),
            self.membership_record()
        )?;
        let [
            state,
            Value::Integer(clock @ 0..),
            Value::Integer(registered_for @ 0..),
        ] = &answer[..]
        else {
            return Err(malformed_reply());
        };
        let state = state.as_str().ok_or_else(malformed_reply)?;
        Acceptor::decode(state).ok_or_else(|| fault::unknown_format(&self.key(RECORD_SUFFIX)))?;
        Ok(Agreement {
            memory: record.id,
            state: state.to_owned(),
            age: Duration::from_micros(
                clock
                    .saturating_sub(record.began_or_resumed())
                    .try_into()
                    .unwrap_or(0),
            ),
            clock: clock.unsigned_abs(),
            min_fencing_counter: record.min_fencing_counter().try_into().unwrap_or(0),
            registered_for: Duration::from_millis(registered_for.unsigned_abs()),
            own_lists,
            window: membership_record.as_ref().and_then(|record| record.window),
            used_lists: membership_record
                .iter()
                .flat_map(MembershipRecord::used_lists)
                .map(View::addresses)
                .collect(),
        })
    }

    /// Reads the node's membership record.
    async fn membership_record(&self) -> Result<Option<MembershipRecord>, Fault> {
        let key = self.key(SET_SUFFIX);
        let stored = self.pipeline.ask_one(resp::command(&["GET", &key])).await?;
        let record = stored.as_str().map(str::parse).transpose();
        record.map_err(|()| fault::unknown_format(&key))
    }

    /// Returns the views that are registered on this node. Leaves out views that were agreed in a change of the node set, so that
    /// only lists from a client's own configuration remain.
    async fn own_lists(&self) -> Result<Vec<Vec<Arc<str>>>, Fault> {
        let key = self.key(VIEWS_SUFFIX);
        let read = self.pipeline.run_script(&LISTS, std::slice::from_ref(&key), &[]);
        let Value::List(entries) = read.await? else {
            return Err(malformed_reply());
        };
        let lists = parse_lists(&key, &entries)?;
        let own = lists.iter().filter(|(view, _)| !view.is_agreed);
        Ok(own.map(|(view, _)| view.addresses()).collect())
    }

    /// Returns one page of fencing counters and completion marks, starting at the `SCAN` cursor `from`.
    pub(crate) async fn export(self, incarnation: IncarnationId, from: u64) -> Result<Export, Fault> {
        let pattern = format!("{}*#*", literal(&self.endpoint.prefix));
        let answer = self
            .run(incarnation, "export", Vec::new(), vec![from.to_string(), pattern])
            .await
            .map_err(fault::of_scan)?;
        let [
            next,
            Value::List(counter_keys),
            Value::List(marks),
            seconds,
            Value::List(tables),
            Value::List(unread_backups),
        ] = &answer[..]
        else {
            return Err(malformed_reply());
        };
        let mut marks = self.parse_marks(marks, seconds)?;
        for backup in unread_backups.iter().filter_map(Value::as_str) {
            marks.extend(
                self.run_for_marks(incarnation, "backup", vec![backup.to_owned()])
                    .await?,
            );
        }
        let mut counters: Vec<u64> = counter_keys.iter().filter_map(parse_number).collect();
        // A key that is not UTF-8 belongs to no client's prefix.
        for table in tables.iter().filter_map(Value::as_str) {
            counters.extend(self.used_cells(incarnation, table).await?);
        }
        Ok(Export {
            counters,
            marks,
            next: Some(parse_number(next).ok_or_else(malformed_reply)?).filter(|next| *next != 0),
        })
    }

    /// Reads the cells of a table of counters that are not zero.
    async fn used_cells(&self, incarnation: IncarnationId, table: &str) -> Result<Vec<u64>, Fault> {
        let answer = self
            .run(incarnation, "table", vec![table.to_owned()], Vec::new())
            .await?;
        let [Value::Text(cells)] = &answer[..] else {
            return Err(malformed_reply());
        };
        Ok(counters::used_cells(cells))
    }

    /// Reads the completion marks that exist under these keys, or in their backups.
    pub(crate) async fn read_marks(
        self,
        incarnation: IncarnationId,
        keys: Vec<Arc<str>>,
    ) -> Result<Vec<StoredMark>, Fault> {
        let keys = keys.iter().flat_map(|key| self.key_and_backup(key)).collect();
        self.run_for_marks(incarnation, "read", keys).await
    }

    /// Returns the two keys under which this node may store a completion mark.
    fn key_and_backup(&self, key: &Arc<str>) -> [String; 2] {
        let key = self.endpoint.key(key);
        [key.to_string(), backup_key(&self.endpoint.prefix, &key)]
    }

    /// Runs an operation that returns completion marks and the node's time.
    async fn run_for_marks(
        &self,
        incarnation: IncarnationId,
        operation: &str,
        keys: Vec<String>,
    ) -> Result<Vec<StoredMark>, Fault> {
        let answer = self.run(incarnation, operation, keys, Vec::new()).await?;
        let [Value::List(marks), seconds] = &answer[..] else {
            return Err(malformed_reply());
        };
        self.parse_marks(marks, seconds)
    }

    fn parse_marks(&self, marks: &[Value], seconds: &Value) -> Result<Vec<StoredMark>, Fault> {
        let now = parse_number(seconds).and_then(|seconds| period::moment(seconds.checked_mul(1_000)?));
        let now = now.ok_or_else(malformed_reply)?;
        let parsed = marks
            .as_chunks()
            .0
            .iter()
            .filter_map(|entries| self.parse_exported_mark(entries, now));
        Ok(parsed.collect())
    }

    /// Parses the name, value and `PTTL` of a completion mark. `None` if the mark is malformed, expired, or dated implausibly far
    /// ahead.
    fn parse_exported_mark(&self, [key, value, ttl]: &[Value; 3], now: SystemTime) -> Option<StoredMark> {
        let mark = parse_mark(value.as_str()?).filter(|mark| mark.is_plausible(now))?;
        let key = key.as_str().filter(|key| key.ends_with(DONE_SUFFIX))?;
        let name = key.strip_prefix(&*self.endpoint.prefix)?;
        Some(StoredMark {
            key: format!("{}{name}", self.endpoint.common_prefix).into(),
            mark,
            ttl: match ttl.as_i64()? {
                NO_EXPIRY => mark.ttl(now),
                left @ 1.. => Duration::from_millis(left.unsigned_abs()),
                _ => return None,
            },
        })
    }

    /// Stores completion marks, as exported from other nodes.
    pub(crate) async fn import(
        self,
        incarnation: IncarnationId,
        marks: Vec<StoredMark>,
    ) -> Result<(), Fault> {
        // Some services refuse `INFO` in a script.
        let info = self.pipeline.ask_one(resp::command(&["INFO", "memory"])).await?;
        let info = Info::of(&info).unwrap_or_default();
        let may_evict = info.text("maxmemory_policy") != Some("noeviction");
        let mut keys = Vec::new();
        let mut arguments = vec![u8::from(may_evict).to_string()];
        for StoredMark { key, mark, ttl } in marks {
            keys.extend(self.key_and_backup(&key));
            arguments.extend([
                format!("{}{TEXT_MARK_SEPARATOR}{}", mark.end_ms, mark.length_ms),
                ttl.as_millis().to_string(),
            ]);
        }
        self.run(incarnation, "import", keys, arguments).await.map(drop)
    }

    /// Runs one `operation` of the script. Fails with `OtherMemory` if `incarnation` is not the node's current one.
    async fn run(
        &self,
        incarnation: IncarnationId,
        operation: &str,
        keys: Vec<String>,
        arguments: Vec<String>,
    ) -> Result<Vec<Value>, Fault> {
        let keys = [vec![self.key(RECORD_SUFFIX), self.key(VIEWS_SUFFIX)], keys].concat();
        let arguments = [vec![Record::stamp(incarnation), operation.to_owned()], arguments].concat();
        let reply = if operation == "state" {
            // By text, so that the reads that `agreement` sends along cannot overtake its swap (T13).
            self.pipeline.ask_one(CHANGE.by_text(&keys, &arguments)).await
        } else {
            self.pipeline.run_script(&CHANGE, &keys, &arguments).await
        };
        match reply? {
            Value::List(answer) => Ok(answer),
            Value::Integer(ANSWER_OTHER_INCARNATION) => Err(Fault::OtherMemory),
            _ => Err(malformed_reply()),
        }
    }

    fn key(&self, suffix: &str) -> String {
        format!("{}{suffix}", self.endpoint.prefix)
    }
}

fn parse_number(value: &Value) -> Option<u64> {
    value.as_str()?.parse().ok()
}

fn malformed_reply() -> Fault {
    Fault::protocol("a malformed reply during a change of the node set")
}
