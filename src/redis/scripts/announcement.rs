//! Encodes and decodes the pub/sub messages that the lock script publishes, and names their channels.
//! `docs/design/encodings.md` has the format.

use std::fmt::Write;

use tokio_util::bytes::{BufMut, BytesMut};

use super::{names, queue};
use crate::node::{
    Announcement, Listener, OwnerToken, ReleaseKind, ReleaseNotice, Sender, Turn, WaitNotice, WaiterId,
};

/// The announcement of a wait ends in a number without meaning. Clients ignore a message that lacks it, or
/// whose number is above the maximum.
const WAIT_PADDING: &str = "000";
const MAX_WAIT_PADDING: u64 = 500;

pub(super) fn write(announcement: Announcement, to: &mut BytesMut) {
    match announcement {
        Announcement::Release(owner, notice) => write_release(&owner.text(), notice, to),
        Announcement::Wait(WaitNotice { from }) => {
            to.put_u8(names::ANNOUNCE_WAIT);
            sender(from, to);
            to.extend_from_slice(WAIT_PADDING.as_bytes());
        }
        Announcement::Term => to.put_u8(names::ANNOUNCE_TERM),
    }
}

/// Appends the announcement that `owner` has released a lock.
pub(super) fn write_release(owner: &[u8], ReleaseNotice { kind, turn }: ReleaseNotice, to: &mut BytesMut) {
    to.put_u8(match kind {
        ReleaseKind::Free => names::ANNOUNCE_FREE,
        ReleaseKind::Abandoned => names::ANNOUNCE_ABANDONED,
    });
    to.extend_from_slice(owner);
    if let Some(Turn { from }) = turn {
        sender(from, to);
    }
}

/// Appends the publishing process: its ID in 16 hexadecimal digits, and its count of published messages in 8.
fn sender(Sender { id, count }: Sender, to: &mut BytesMut) {
    let _ = write!(to, "{:016x}{count:08x}", id.0);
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
        names::ANNOUNCE_ABANDONED => ReleaseKind::Abandoned,
        names::ANNOUNCE_TERM => return rest.is_empty().then_some(Announcement::Term),
        names::ANNOUNCE_WAIT => {
            let from = read_sender(&mut rest)?;
            let padding = number(field(&mut rest, WAIT_PADDING.len())?, 10)?;
            let is_valid = padding <= MAX_WAIT_PADDING && rest.is_empty();
            return is_valid.then_some(Announcement::Wait(WaitNotice { from }));
        }
        _ => return None,
    };
    let owner = OwnerToken::from_value(field(&mut rest, names::WIDTH_TOKEN)?)?;
    // The message ends here unless its sender takes turns with others on the channel.
    let turn = if rest.is_empty() {
        None
    } else {
        Some(Turn {
            from: read_sender(&mut rest)?,
        })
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

fn read_sender(rest: &mut &str) -> Option<Sender> {
    let id = WaiterId(number(field(rest, 16)?, 16)?);
    let count = u32::try_from(number(field(rest, 8)?, 16)?).ok()?;
    Some(Sender { id, count })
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
