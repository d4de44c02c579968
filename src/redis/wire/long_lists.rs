//! Decodes a list entry by entry, and keeps only a part of each.
//!
//! `CLUSTER SLOTS` repeats a shard's servers for each of up to 16,384 ranges of slots, which exceeds the decoder's limits
//! for one reply. Here those limits apply to each entry, and no entry is decoded again when more bytes arrive.

use tokio_util::bytes::{Buf, BytesMut};

use super::resp::{self, Value};
use crate::node::Fault;

/// How one connection decodes lists, and its progress in the current one.
pub(crate) struct LongLists {
    max_entries: usize,
    shorten: fn(Value) -> Value,
    entries: Vec<Value>,
    /// The length of the current list. `None` between replies.
    length: Option<usize>,
}

impl LongLists {
    /// `shorten` returns the part of an entry to keep. That part must have a bounded size, which bounds the reply's memory.
    pub(crate) fn new(max_entries: usize, shorten: fn(Value) -> Value) -> LongLists {
        LongLists {
            max_entries,
            shorten,
            entries: Vec::new(),
            length: None,
        }
    }

    /// Returns whether `bytes` begin or continue a list.
    pub(super) fn is_next(&self, bytes: &[u8]) -> bool {
        self.length.is_some() || bytes.starts_with(b"*")
    }

    /// Consumes the entries that have arrived. Returns the list once it is complete.
    pub(super) fn decode(&mut self, bytes: &mut BytesMut) -> Result<Option<Value>, Fault> {
        if self.length.is_none() {
            let Some((length, size)) = resp::decode_list_head(bytes, self.max_entries)? else {
                return Ok(None);
            };
            bytes.advance(size);
            self.length = Some(length);
        }
        while Some(self.entries.len()) != self.length {
            let Some((entry, size)) = resp::decode(bytes)? else {
                return Ok(None);
            };
            bytes.advance(size);
            self.entries.push((self.shorten)(entry));
        }
        self.length = None;
        Ok(Some(Value::List(std::mem::take(&mut self.entries))))
    }
}
