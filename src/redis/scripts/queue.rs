//! Encodes the part of a request that `queue.lua` reads, and decodes that script's places and wake-ups. `docs/reference/formats.md` has the formats.

use std::fmt::Write;
use std::time::Duration;

use tokio_util::bytes::{BufMut, BytesMut};

use crate::node::{Entry, InboxState, LONGEST_TURN, QueueChange, QueuePlace, WakeUp};
use crate::protocol::group::Kind;

// The flags of a place.
const STORED: i64 = 1;
const LAST: i64 = 2;
const FREE: i64 = 4;
const COUNTED: i64 = 8;

/// Appends the change's letter and its entry.
pub(super) fn write(change: QueueChange, to: &mut BytesMut) {
    let (letter, entry) = match change {
        QueueChange::Wait { entry, enqueues, .. } => (if enqueues { b'e' } else { b'o' }, Some(entry)),
        QueueChange::GiveBack(entry) => (b'b', Some(entry)),
        QueueChange::StoreNextHead(entry) => (b'h', Some(entry)),
        QueueChange::Gap(entry) => (b'y', entry),
        QueueChange::Leave(entry) => (b'l', Some(entry)),
        QueueChange::Update(entry) => (b'u', Some(entry)),
        QueueChange::Resume => return,
        QueueChange::Check => (b'c', None),
    };
    to.put_u8(letter);
    if let Some(entry) = entry {
        write_entry(entry, to);
    }
}

fn write_entry(entry: Entry, to: &mut BytesMut) {
    let id = entry.client.number() << 24 | u64::from(entry.number & 0xff_ffff);
    let (kind, last_permit) = match entry.kind {
        Kind::Exclusive | Kind::Reservation => ('w', 0),
        Kind::Reader => ('r', 0),
        Kind::Permit(limit) => ('p', limit - 1),
    };
    let turn = entry.turn.min(LONGEST_TURN).as_millis() / 10;
    let inbox = match entry.inbox {
        InboxState::Closed => '-',
        InboxState::Untested => '?',
        InboxState::Counted => '+',
    };
    let arrival = entry.arrival;
    let _ = write!(
        to,
        " {id:016x}{arrival:016}{kind}{last_permit:02x}{turn:02}{inbox}"
    );
}

pub(super) fn place(ahead: i64, flags: i64) -> QueuePlace {
    QueuePlace {
        ahead: u16::try_from(ahead).unwrap_or(u16::MAX),
        is_stored: flags & STORED != 0,
        is_last: flags & LAST != 0,
        is_free: flags & FREE != 0,
        is_counted: flags & COUNTED != 0,
    }
}

/// Decodes a message of an inbox into the entry's number and its wake-up. Returns `None` for any other text.
pub(super) fn wake_up(text: &str) -> Option<(u32, WakeUp)> {
    let number = u32::from_str_radix(text.get(1..7)?, 16).ok()?;
    let value: u16 = text.get(7..)?.parse().ok()?;
    let wake_up = match text.get(..1)? {
        "n" => WakeUp::Turn { permit: value },
        "b" => WakeUp::Backup {
            after: Duration::from_millis(value.into()).min(LONGEST_TURN),
        },
        _ => return None,
    };
    Some((number, wake_up))
}
