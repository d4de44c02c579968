//! Encodes the part of a request that `queue.lua` reads, and decodes that script's places and wake-ups.
//! `docs/design/encodings.md` has the formats.

use std::fmt::Write;
use std::time::Duration;

use tokio_util::bytes::{BufMut, BytesMut};

use super::names;
use crate::node::{Entry, InboxState, LONGEST_TURN, ParkedGrant, QueueChange, QueuePlace, WakeUp};
use crate::protocol::group::Kind;
use crate::protocol::token::FencingToken;
use crate::sys::host;

/// Appends the change's letter and its entry. Unless the node `may_park`, a waiter only stores its entry.
pub(super) fn write(change: QueueChange, may_park: bool, to: &mut BytesMut) {
    let (letter, entry) = match change {
        QueueChange::Wait {
            entry,
            parks_for: Some(limit),
            sweeps,
            ..
        } if may_park => {
            to.put_u8(if sweeps {
                names::QUEUE_PARK_AND_SWEEP
            } else {
                names::QUEUE_PARK
            });
            write_entry(entry, to);
            // The node repeats this random number in its grant, which tells the client whose vote the grant is. The number is generated
            // during encoding, so that each node's copy of the request has a different number (P8).
            let (high, low) = host::random_uuid().as_u64_pair();
            let _ = write!(to, "{:016x}{}", high ^ low, limit.as_millis().max(1));
            return;
        }
        QueueChange::Wait {
            entry, sweeps: true, ..
        } => (names::QUEUE_WAIT_AND_SWEEP, Some(entry)),
        QueueChange::Wait { entry, enqueues, .. } => (
            if enqueues {
                names::QUEUE_WAIT
            } else {
                names::QUEUE_YIELD
            },
            Some(entry),
        ),
        QueueChange::GiveBack(entry) => (names::QUEUE_RESTORE, Some(entry)),
        QueueChange::StoreNextHead(entry) => (names::QUEUE_STORE_IF_OTHERS_WAIT, Some(entry)),
        QueueChange::Gap(entry) => (names::QUEUE_LEAVE_AND_TELL_BACKUPS, entry),
        QueueChange::Leave(entry) => (names::QUEUE_LEAVE, Some(entry)),
        QueueChange::Update(entry) => (names::QUEUE_UPDATE, Some(entry)),
        QueueChange::Resume => return,
        QueueChange::Check => (names::QUEUE_CHECK, None),
    };
    to.put_u8(letter);
    if let Some(entry) = entry {
        write_entry(entry, to);
    }
}

fn write_entry(entry: Entry, to: &mut BytesMut) {
    let id = entry.client.number() << 24 | u64::from(entry.number & 0xff_ffff);
    let (kind, last_permit) = match entry.kind {
        Kind::Exclusive | Kind::Reservation => (names::KIND_WRITER, 0),
        Kind::Reader => (names::KIND_READER, 0),
        Kind::Permit(limit) => (names::KIND_PERMIT, limit - 1),
    };
    let turn = entry.turn.min(LONGEST_TURN).as_millis() / 10;
    let inbox = match entry.inbox {
        InboxState::Closed => names::INBOX_CLOSED,
        InboxState::Untested => names::INBOX_UNTESTED,
        InboxState::Counted => names::INBOX_COUNTED,
    };
    let (kind, inbox, arrival) = (char::from(kind), char::from(inbox), entry.arrival);
    let _ = write!(
        to,
        " {id:016x}{arrival:016}{kind}{last_permit:02x}{turn:02}{inbox}"
    );
}

pub(super) fn place(ahead: i64, flags: i64, nonce: Option<&str>) -> QueuePlace {
    QueuePlace {
        ahead: u16::try_from(ahead).unwrap_or(u16::MAX),
        is_stored: flags & names::PLACE_STORED != 0,
        is_last: flags & names::PLACE_LAST != 0,
        is_free: flags & names::PLACE_FREE != 0,
        is_counted: flags & names::PLACE_COUNTED != 0,
        nonce: nonce.and_then(|nonce| u64::from_str_radix(nonce, 16).ok()),
    }
}

/// Decodes a message of an inbox into the entry's number and its wake-up. Returns `None` for any other text.
pub(super) fn wake_up(text: &str) -> Option<(u32, WakeUp)> {
    let number = u32::from_str_radix(text.get(1..7)?, 16).ok()?;
    let rest = text.get(7..)?;
    let wake_up = match text.bytes().next()? {
        names::WAKE_TURN => WakeUp::Turn {
            permit: rest.parse().ok()?,
        },
        names::WAKE_BACKUP => WakeUp::Backup {
            after: Duration::from_millis(rest.parse().ok()?).min(LONGEST_TURN),
        },
        names::WAKE_GRANT => WakeUp::Grant(ParkedGrant {
            nonce: u64::from_str_radix(rest.get(..16)?, 16).ok()?,
            counter: FencingToken::try_from(rest.get(16..)?.parse::<i64>().ok()?).ok(),
        }),
        _ => return None,
    };
    Some((number, wake_up))
}
