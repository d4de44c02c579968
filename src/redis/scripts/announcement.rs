//! Encodes and decodes the pub/sub messages that the lock script publishes, and names their channels. `docs/reference/formats.md` has the format.

use std::fmt::Write;
use std::time::Duration;

use tokio_util::bytes::{BufMut, BytesMut};

use super::{names, queue};
use crate::node::{
    Announcement, LONGEST_SLOT, Listener, OwnerToken, Place, ReleaseKind, ReleaseNotice, Sender, StatusEvent,
    StatusNotice, Successor, Turn, WaitNotice, WaiterId,
};

/// Stands for a place that is missing.
const NOBODY: &str = ".";

pub(super) fn write(announcement: Announcement, to: &mut BytesMut) {
    match announcement {
        Announcement::Release(owner, notice) => write_release(&owner.text(), notice, to),
        // Only version 0.2.2 sends a status.
        Announcement::Status(_) => {}
        Announcement::Wait(WaitNotice { from, slot }) => {
            to.put_u8(names::ANNOUNCE_WAIT);
            sender(from, to);
            write_slot(slot, to);
        }
        Announcement::Term => to.put_u8(names::ANNOUNCE_TERM),
    }
}

/// Appends the announcement that `owner` has released a lock.
pub(super) fn write_release(owner: &[u8], ReleaseNotice { kind, turn }: ReleaseNotice, to: &mut BytesMut) {
    to.put_u8(match kind {
        ReleaseKind::Free => names::ANNOUNCE_FREE,
        ReleaseKind::HandedOver => names::ANNOUNCE_HANDED_OVER,
        ReleaseKind::Abandoned => names::ANNOUNCE_ABANDONED,
        ReleaseKind::Unannounced => return,
    });
    to.extend_from_slice(owner);
    if let Some(Turn { from, next }) = turn {
        sender(from, to);
        if let Some(Successor { id, slot }) = next {
            let _ = write!(to, "{:016x}", id.0);
            write_slot(slot, to);
        }
    }
}

/// Appends the publishing process: its ID in 16 hexadecimal digits, and its count of published messages in 8.
fn sender(Sender { id, count }: Sender, to: &mut BytesMut) {
    let _ = write!(to, "{:016x}{count:08x}", id.0);
}

fn write_slot(slot: Duration, to: &mut BytesMut) {
    let _ = write!(to, "{:03}", slot.min(LONGEST_SLOT).as_millis());
}

/// Returns the pub/sub channel for a lock's messages. Its name includes the database, because all databases share the channels.
pub(crate) fn channel(key: &str, database: u8) -> String {
    format!("{key}{}{}", names::SUFFIX_CHANNEL, channel_suffix(database))
}

pub(super) fn channel_suffix(database: u8) -> String {
    match database {
        0 => String::new(),
        database => format!("@{database}"),
    }
}

/// Passes a message of a lock's channel or of an inbox to a listener. Ignores any other text.
pub(crate) fn deliver(text: &str, listener: &Listener) {
    if let Some((number, wake_up)) = queue::wake_up(text) {
        listener.woken(number, wake_up);
    } else if let Some(announcement) = announced(text) {
        listener.announced(announcement);
    }
}

/// Decodes an announcement. Returns `None` for any other text, since any client may publish in the channel.
pub(crate) fn announced(text: &str) -> Option<Announcement> {
    let mut rest = text;
    let kind = match field(&mut rest, 1)?.bytes().next()? {
        names::ANNOUNCE_FREE => ReleaseKind::Free,
        names::ANNOUNCE_HANDED_OVER => ReleaseKind::HandedOver,
        names::ANNOUNCE_ABANDONED => ReleaseKind::Abandoned,
        names::ANNOUNCE_TERM => return rest.is_empty().then_some(Announcement::Term),
        names::ANNOUNCE_STATUS => {
            let status = read_status(&mut rest)?;
            return rest.is_empty().then_some(Announcement::Status(status));
        }
        names::ANNOUNCE_WAIT => {
            let (from, slot) = (read_sender(&mut rest)?, read_slot(&mut rest)?);
            return rest
                .is_empty()
                .then_some(Announcement::Wait(WaitNotice { from, slot }));
        }
        _ => return None,
    };
    let owner = OwnerToken::from_value(field(&mut rest, names::WIDTH_TOKEN)?)?;
    // The message ends here unless its sender takes turns with others on the channel.
    let turn = if rest.is_empty() {
        None
    } else {
        Some(read_turn(&mut rest)?)
    };
    rest.is_empty()
        .then_some(Announcement::Release(owner, ReleaseNotice { kind, turn }))
}

/// Removes and returns the first `length` bytes. `None` if there are too few.
fn field<'a>(rest: &mut &'a str, length: usize) -> Option<&'a str> {
    let (field, behind) = rest.split_at_checked(length)?;
    *rest = behind;
    Some(field)
}

fn read_status(rest: &mut &str) -> Option<StatusNotice> {
    let from = read_sender(rest)?;
    let event = match field(rest, 1)? {
        "u" => StatusEvent::Update,
        "j" => StatusEvent::Joined,
        "r" => StatusEvent::RollCall,
        "a" => StatusEvent::ReaderAdmitted,
        "f" => StatusEvent::Released {
            owner: OwnerToken::from_value(field(rest, names::WIDTH_TOKEN)?)?,
        },
        "h" => StatusEvent::Held {
            owner: OwnerToken::from_value(field(rest, names::WIDTH_TOKEN)?)?,
            remaining: read_duration(rest)?,
        },
        _ => return None,
    };
    let own = if skip_nobody(rest) {
        None
    } else {
        Some(read_place(rest)?)
    };
    let oldest_peer = if skip_nobody(rest) {
        None
    } else {
        Some((read_id(rest)?, read_place(rest)?))
    };
    Some(StatusNotice {
        from,
        event,
        own,
        oldest_peer,
    })
}

/// Removes the sign for a missing place. Returns whether it was there.
fn skip_nobody(rest: &mut &str) -> bool {
    let Some(behind) = rest.strip_prefix(NOBODY) else {
        return false;
    };
    *rest = behind;
    true
}

fn read_place(rest: &mut &str) -> Option<Place> {
    Some(Place {
        waited: read_duration(rest)?,
        slot: read_slot(rest)?,
    })
}

fn read_duration(rest: &mut &str) -> Option<Duration> {
    number(field(rest, 12)?, 16).map(Duration::from_micros)
}

fn read_turn(rest: &mut &str) -> Option<Turn> {
    let from = read_sender(rest)?;
    if rest.is_empty() {
        return Some(Turn { from, next: None });
    }
    let next = Successor {
        id: read_id(rest)?,
        slot: read_slot(rest)?,
    };
    Some(Turn {
        from,
        next: Some(next),
    })
}

fn read_sender(rest: &mut &str) -> Option<Sender> {
    let id = read_id(rest)?;
    let count = u32::try_from(number(field(rest, 8)?, 16)?).ok()?;
    Some(Sender { id, count })
}

fn read_id(rest: &mut &str) -> Option<WaiterId> {
    number(field(rest, 16)?, 16).map(WaiterId)
}

fn read_slot(rest: &mut &str) -> Option<Duration> {
    let slot = Duration::from_millis(number(field(rest, 3)?, 10)?);
    (slot <= LONGEST_SLOT).then_some(slot)
}

/// Parses a number strictly: no sign, and no upper-case digits.
fn number(digits: &str, radix: u32) -> Option<u64> {
    if !digits
        .chars()
        .all(|digit| digit.is_digit(radix) && !digit.is_ascii_uppercase())
    {
        return None;
    }
    u64::from_str_radix(digits, radix).ok()
}
