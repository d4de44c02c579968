//! Runs `change.lua`: the node's part in a change of the set of nodes (N).

use std::sync::Arc;
use std::time::Duration;

use super::inspection::mark;
use crate::node::{Agreement, Export, Fault, NodeState, StoredMark, Swap};
use crate::options::{DONE_SUFFIX, RECORD_SUFFIX, SET_SUFFIX, VIEWS_SUFFIX, literal};
use crate::protocol::set::acceptor::Acceptor;
use crate::protocol::set::incarnation::{IncarnationId, Record};
use crate::protocol::set::record::SetRecord;
use crate::protocol::set::view::View;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::scripts::answer::OTHER_INCARNATION;
use crate::redis::scripts::marks::backup_key;
use crate::redis::scripts::{CHANGE, LISTS};
use crate::redis::wire::fault;
use crate::redis::wire::resp::{self, Value};
use crate::schedule::period;

/// What `PTTL` says of a key that never expires.
const NO_EXPIRY: i64 = -1;

/// Runs `change.lua` on one node.
pub(crate) struct ChangeScript {
    pub(crate) pipeline: Arc<Pipeline>,
    pub(crate) prefix: Arc<str>,
}

impl ChangeScript {
    pub(crate) async fn agreement(self, swap: Option<Swap>) -> Result<Agreement, Fault> {
        if self.pipeline.link().is_none() {
            let mut status = self.pipeline.status().subscribe();
            // The sender is in the pipeline.
            let _ = status.wait_for(|state| *state != NodeState::Connecting).await;
        }
        let record = self.pipeline.connected()?.incarnation().clone();
        let arguments = match swap {
            Some(swap) if swap.memory != record.id => return Err(Fault::OtherMemory),
            Some(swap) => vec![swap.expected, swap.new],
            None => Vec::new(),
        };
        let (answer, own_lists, set_record) = tokio::try_join!(
            self.run(record.id, "state", arguments),
            self.own_lists(),
            self.set_record()
        )?;
        let [
            state,
            Value::Integer(clock @ 0..),
            Value::Integer(registered_for @ 0..),
        ] = &answer[..]
        else {
            return Err(nonsense());
        };
        let state = state.as_str().ok_or_else(nonsense)?;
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
            oldest_counter: record.oldest_counter().try_into().unwrap_or(0),
            registered_for: Duration::from_millis(registered_for.unsigned_abs()),
            own_lists,
            window: set_record.as_ref().and_then(|record| record.window),
            used_lists: set_record
                .iter()
                .flat_map(SetRecord::used_lists)
                .map(View::addresses)
                .collect(),
        })
    }

    async fn set_record(&self) -> Result<Option<SetRecord>, Fault> {
        let key = self.key(SET_SUFFIX);
        let stored = self.pipeline.ask_one(resp::command(&["GET", &key])).await?;
        let record = stored.as_str().map(str::parse).transpose();
        record.map_err(|()| fault::unknown_format(&key))
    }

    async fn own_lists(&self) -> Result<Vec<Vec<Arc<str>>>, Fault> {
        let command = resp::eval(LISTS, &[self.key(VIEWS_SUFFIX)], &[]);
        let Value::List(entries) = self.pipeline.ask_one(command).await? else {
            return Err(nonsense());
        };
        let view = |entry: &Value| entry.as_str()?.parse::<View>().ok();
        let views: Option<Vec<View>> = entries.iter().step_by(2).map(view).collect();
        let views = views.ok_or_else(|| fault::unknown_format(&self.key(VIEWS_SUFFIX)))?;
        let own = views.into_iter().filter(|view| !view.is_agreed);
        Ok(own.map(|view| view.addresses()).collect())
    }

    pub(crate) async fn export(self, incarnation: IncarnationId, from: u64) -> Result<Export, Fault> {
        let pattern = format!("{}*#*", literal(&self.prefix));
        let answer = self
            .run(incarnation, "export", vec![from.to_string(), pattern])
            .await
            .map_err(fault::of_scan)?;
        let [next, Value::List(counters), Value::List(marks), seconds] = &answer[..] else {
            return Err(nonsense());
        };
        let number = |value: &Value| value.as_str()?.parse::<u64>().ok();
        let now = number(seconds).and_then(|seconds| period::moment(seconds.checked_mul(1_000)?));
        let now = now.ok_or_else(nonsense)?;
        let stored = |entries: &[Value]| {
            let mark = mark(entries[1].as_str()?).filter(|mark| mark.is_plausible(now))?;
            Some(StoredMark {
                key: entries[0]
                    .as_str()
                    .filter(|key| key.starts_with(&*self.prefix) && key.ends_with(DONE_SUFFIX))?
                    .into(),
                mark,
                ttl: match entries[2].as_i64()? {
                    NO_EXPIRY => mark.ttl(now),
                    left @ 1.. => Duration::from_millis(left.unsigned_abs()),
                    _ => return None,
                },
            })
        };
        Ok(Export {
            counters: counters.iter().filter_map(number).collect(),
            marks: marks.chunks_exact(3).filter_map(stored).collect(),
            next: Some(number(next).ok_or_else(nonsense)?).filter(|next| *next != 0),
        })
    }

    pub(crate) async fn import(
        self,
        incarnation: IncarnationId,
        marks: Vec<StoredMark>,
    ) -> Result<(), Fault> {
        let words = |StoredMark { key, mark, ttl }| {
            [
                key.to_string(),
                format!("{}:{}", mark.end_ms, mark.length_ms),
                ttl.as_millis().to_string(),
                backup_key(&self.prefix, &key),
            ]
        };
        let arguments = marks.into_iter().flat_map(words).collect();
        self.run(incarnation, "import", arguments).await.map(drop)
    }

    async fn run(
        &self,
        incarnation: IncarnationId,
        operation: &str,
        arguments: Vec<String>,
    ) -> Result<Vec<Value>, Fault> {
        let keys = [self.key(RECORD_SUFFIX), self.key(VIEWS_SUFFIX)];
        let arguments = [vec![Record::stamp(incarnation), operation.to_owned()], arguments].concat();
        match self
            .pipeline
            .ask_one(resp::eval(CHANGE, &keys, &arguments))
            .await?
        {
            Value::List(answer) => Ok(answer),
            Value::Integer(OTHER_INCARNATION) => Err(Fault::OtherMemory),
            _ => Err(nonsense()),
        }
    }

    fn key(&self, suffix: &str) -> String {
        format!("{}{suffix}", self.prefix)
    }
}

fn nonsense() -> Fault {
    Fault::Protocol {
        detail: "not an answer about a change of the set of nodes".into(),
    }
}
