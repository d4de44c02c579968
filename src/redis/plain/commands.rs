//! Encodes a batch of acquires as plain commands (A10).
//!
//! `SET NX PX` takes each lock, and `BITFIELD` advances the fencing counters. `MGET` and `TIME` follow those writes, so their replies show
//! whether the node still had its incarnation and the owner's key, and whether the writes were in time. An exclusive acquire
//! that needs the script, for example to yield to older waiters, runs the same `SET` in `src/redis/scripts/modules/acquire.lua`.

use tokio_util::bytes::BytesMut;

use super::evictions::{INFO_STATS, needs_info};
use super::suitable::has_counter;
use crate::options::COUNTER_SUFFIX;
use crate::redis::scripts::lock::{Item, Target, millis};
use crate::redis::wire::resp;
use crate::request::Encoded;

// The fixed words are encoded by hand, because these commands are most of what a busy client writes.
const SET: &[u8] = b"*6\r\n$3\r\nSET\r\n";
const NX_PX: &[u8] = b"$2\r\nNX\r\n$2\r\nPX\r\n";
const OVERFLOW_SAT: &[u8] = b"$8\r\nOVERFLOW\r\n$3\r\nSAT\r\n";
const INCRBY_CELL: &[u8] = b"$6\r\nINCRBY\r\n$3\r\nu53\r\n";
const TIME: &[u8] = b"*1\r\n$4\r\nTIME\r\n";

/// Returns how many commands [`encode`] writes, which is also the number of replies.
pub(crate) fn command_count<'a>(items: impl ExactSizeIterator<Item = Item<'a>> + Clone) -> usize {
    let has_bitfield = items.clone().any(|item| has_counter(&item));
    let has_info = needs_info(items.clone());
    items.len() + usize::from(has_bitfield) + 2 + usize::from(has_info)
}

/// Appends the commands for acquires that are [suitable](super::is_suitable).
pub(crate) fn encode<'a>(
    target: &Target,
    items: impl ExactSizeIterator<Item = Item<'a>> + Clone,
    to: &mut BytesMut,
) {
    for item in items.clone() {
        to.extend_from_slice(SET);
        target.write_key(&item.request.key, "", to);
        to.extend_from_slice(encoded(&item, target).0);
    }
    let counters = items.clone().filter(has_counter).count();
    if counters > 0 {
        resp::head(4 + 8 * counters, to);
        resp::word(b"BITFIELD", to);
        resp::word(target.table_key.as_bytes(), to);
        to.extend_from_slice(OVERFLOW_SAT);
        for item in items.clone() {
            to.extend_from_slice(encoded(&item, target).1);
        }
    }
    resp::head(2 + items.len() + counters, to);
    resp::word(b"MGET", to);
    resp::word(target.record_key.as_bytes(), to);
    for item in items.clone() {
        target.write_key(&item.request.key, "", to);
        if has_counter(&item) {
            target.write_key(&item.request.key, COUNTER_SUFFIX, to);
        }
    }
    to.extend_from_slice(TIME);
    if needs_info(items.clone()) {
        to.extend_from_slice(INFO_STATS);
    }
}

/// Returns what is the same for all nodes: an acquire's `SET` after the key, and its operations of `BITFIELD`.
fn encoded<'a>(item: &Item<'a>, target: &Target) -> (&'a [u8], &'a [u8]) {
    let encoded = item.encoded.get_or_init(|| {
        let mut bytes = BytesMut::with_capacity(200);
        let to = &mut bytes;
        resp::word(&item.owner_text(), to);
        to.extend_from_slice(NX_PX);
        resp::number_word(millis(item.request.ttl().unwrap_or_default()) as u64, to);
        let end_of_first = to.len();
        advance_cell(item, target, to);
        Encoded {
            bytes: bytes.into(),
            end_of_first,
        }
    });
    encoded.bytes.split_at(encoded.end_of_first)
}

/// Returns the owner token as the acquire's `SET` has it, which is cheaper than to format it again.
pub(super) fn owner<'a>(item: &Item<'a>, target: &Target) -> &'a [u8] {
    const OWNER_WORD: &[u8] = b"$36\r\n";
    &encoded(item, target).0[OWNER_WORD.len()..][..36]
}

/// Appends the two operations that set the lock's cell to the larger of `cell + 1` and the proposed time. The first subtracts
/// `time - 1`, which `OVERFLOW SAT` stops at zero, and the second adds `time` (F1).
fn advance_cell(item: &Item<'_>, target: &Target, to: &mut BytesMut) {
    let Some(counting) = item.request.counting() else {
        return;
    };
    let offset = target.cell(&item.request.key).bit_offset();
    let time = i64::from(counting.proposed_time);
    for step in [1 - time, time] {
        to.extend_from_slice(INCRBY_CELL);
        resp::number_word(offset, to);
        resp::word(itoa::Buffer::new().format(step).as_bytes(), to);
    }
}
