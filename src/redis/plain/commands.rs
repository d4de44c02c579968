//! Encodes a batch of acquires as plain commands (A10).
//!
//! `SET NX PX` takes each lock, and `BITFIELD` advances the fencing counters. `MGET` and `TIME` follow those writes. Their replies show
//! whether the node still had the owner's key and the same incarnation (the ID that changes when it may have lost keys), and whether the
//! writes met their deadline. An exclusive acquire that needs the script, for example to yield to older waiters, runs the same `SET` in
//! `src/redis/scripts/modules/acquire.lua`.

use std::fmt::NumBuffer;

use tokio_util::bytes::BytesMut;

use super::evictions::{INFO_STATS, needs_info};
use super::suitable::has_counter;
use crate::node::OwnerToken;
use crate::options::COUNTER_SUFFIX;
use crate::redis::scripts::lock::{Item, Target, millis};
use crate::redis::wire::resp;
use crate::request::Encoded;

// The constant arguments are written in RESP here, to save encoding time: these commands are most of what a busy client writes.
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

/// Returns the bytes that are the same for all nodes, and so are encoded only once: the arguments of the acquire's `SET` after the key, and
/// its `BITFIELD` subcommands.
fn encoded<'a>(item: &Item<'a>, target: &Target) -> (&'a [u8], &'a [u8]) {
    let encoded = item.encoded.get_or_init(|| {
        let mut bytes = BytesMut::with_capacity(200);
        let to = &mut bytes;
        resp::word(&item.owner_text(), to);
        to.extend_from_slice(NX_PX);
        resp::number_word(millis(item.request.key_ttl().unwrap_or_default()) as u64, to);
        let first_part_len = to.len();
        advance_cell(item, target, to);
        Encoded {
            bytes,
            first_part_len,
        }
    });
    encoded.bytes.split_at(encoded.first_part_len)
}

/// Returns the owner token from the encoded `SET`, which is cheaper than formatting the token again.
pub(super) fn owner<'a>(item: &Item<'a>, target: &Target) -> &'a [u8] {
    const BULK_STRING_HEADER: &[u8] = b"$36\r\n";
    &encoded(item, target).0[BULK_STRING_HEADER.len()..][..OwnerToken::WIDTH]
}

/// Appends two `INCRBY` subcommands that set the lock's *cell*, its counter in the node's table, to `max(cell + 1, time)`, where `time` is
/// the time that the client proposes (F1). `BITFIELD` has no maximum. So the first subcommand subtracts `time - 1`, saturating at zero, and
/// the second adds `time`.
fn advance_cell(item: &Item<'_>, target: &Target, to: &mut BytesMut) {
    let Some(counting) = item.request.counting() else {
        return;
    };
    let offset = target.cell(&item.request.key).bit_offset();
    let time = i64::from(counting.proposed_time);
    for step in [1 - time, time] {
        to.extend_from_slice(INCRBY_CELL);
        resp::number_word(offset, to);
        resp::word(step.format_into(&mut NumBuffer::new()).as_bytes(), to);
    }
}
