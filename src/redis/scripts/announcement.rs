//! The texts that the lock script publishes, and their channels. `docs/formats.md` lists them.

use std::fmt::Write;
use std::time::Duration;

use tokio_util::bytes::{BufMut, BytesMut};

use crate::node::{
    Announcement, LONGEST_SLOT, OwnerToken, ReleaseKind, ReleaseNotice, Sender, Successor, Turn, WaitNotice,
    WaiterId,
};

/// Appends the announcement that `owner` has released a lock.
pub(super) fn write_release(owner: &[u8], ReleaseNotice { kind, turn }: ReleaseNotice, to: &mut BytesMut) {
    to.put_u8(letter(kind));
    to.extend_from_slice(owner);
    if let Some(Turn { from, next }) = turn {
        sender(from, to);
        if let Some(Successor { id, slot }) = next {
            hexadecimal::<16>(id.0, to);
            let _ = write!(to, "{:03}", slot_millis(slot));
        }
    }
}

/// Appends the announcement that a process waits.
pub(super) fn write_wait(WaitNotice { from, slot }: WaitNotice, to: &mut BytesMut) {
    to.put_u8(b'w');
    sender(from, to);
    let _ = write!(to, "{:03}", slot_millis(slot));
}

fn letter(kind: ReleaseKind) -> u8 {
    match kind {
        ReleaseKind::Free => b'f',
        ReleaseKind::HandedOver => b'p',
        ReleaseKind::Abandoned => b'g',
    }
}

/// Appends a sender: its id in 16 hexadecimal digits, and its count of announcements in 8. A slot has 3 decimal digits (ms).
fn sender(Sender { id, count }: Sender, to: &mut BytesMut) {
    hexadecimal::<16>(id.0, to);
    hexadecimal::<8>(count.into(), to);
}

/// Appends a number of `N` hexadecimal digits. Each release has two, and `write!` takes several times as long.
fn hexadecimal<const N: usize>(number: u64, to: &mut BytesMut) {
    let digit = |place| b"0123456789abcdef"[(number >> (4 * (N - 1 - place))) as usize % 16];
    to.extend_from_slice(&std::array::from_fn::<u8, N, _>(digit));
}

fn slot_millis(slot: Duration) -> u128 {
    slot.min(LONGEST_SLOT).as_millis()
}

/// Returns the channel of a lock's announcements. It names the database, because all databases share their channels.
pub(crate) fn channel(key: &str, database: u8) -> String {
    format!("{key}#free{}", channel_suffix(database))
}

pub(super) fn channel_suffix(database: u8) -> String {
    match database {
        0 => String::new(),
        database => format!("@{database}"),
    }
}

/// Reads an announcement. `None` if the text is something else: any client may publish there.
pub(crate) fn announced(text: &str) -> Option<Announcement> {
    let mut rest = text;
    let kind = match field(&mut rest, 1)? {
        "f" => ReleaseKind::Free,
        "p" => ReleaseKind::HandedOver,
        "g" => ReleaseKind::Abandoned,
        "t" => return rest.is_empty().then_some(Announcement::Term),
        "w" => {
            let (from, slot) = (read_sender(&mut rest)?, read_slot(&mut rest)?);
            return rest
                .is_empty()
                .then_some(Announcement::Wait(WaitNotice { from, slot }));
        }
        _ => return None,
    };
    let owner = OwnerToken::from_value(field(&mut rest, 36)?)?;
    // There is no turn if the lock was abandoned, or if an earlier version announced the release.
    let turn = match rest.is_empty() {
        true => None,
        false => Some(Turn {
            from: read_sender(&mut rest)?,
            next: match rest.is_empty() {
                true => None,
                false => Some(Successor {
                    id: read_id(&mut rest)?,
                    slot: read_slot(&mut rest)?,
                }),
            },
        }),
    };
    rest.is_empty()
        .then_some(Announcement::Release(owner, ReleaseNotice { kind, turn }))
}

/// Takes bytes off the text. `None` if there are too few.
fn field<'a>(rest: &mut &'a str, length: usize) -> Option<&'a str> {
    let (field, behind) = rest.split_at_checked(length)?;
    *rest = behind;
    Some(field)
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

/// Reads a number of digits only, without a sign.
fn number(digits: &str, radix: u32) -> Option<u64> {
    let is_digit = |digit: char| digit.is_digit(radix) && !digit.is_ascii_uppercase();
    digits
        .chars()
        .all(is_digit)
        .then(|| u64::from_str_radix(digits, radix).ok())?
}
