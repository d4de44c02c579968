//! Skips long values in a reply to `MGET`, so that they cannot break the connection.
//!
//! A plain acquire reads its keys back (A10). If such a key belongs to another application, its value may exceed the decoder's limits.

use std::ops::Range;

use tokio_util::bytes::BytesMut;

/// A full batch of values up to this length stays within the limit for a reply.
const MAX_KEPT_BYTES: usize = 2 * 1_024;
/// Redis's limit for a string. A larger length means a malformed reply.
const MAX_SKIPPED_BYTES: usize = 512 * 1_024 * 1_024;
/// Stands in for a skipped value. It is an error, so that no caller can take it for the value.
const PLACEHOLDER: &[u8] = b"-ERR a value that is too long to read\r\n";

/// The progress of skipping, on one connection.
#[derive(Default)]
pub(super) struct LongValues {
    /// The bytes of a skipped value that have not arrived yet, as the places in the read buffer where they will be.
    missing: Range<usize>,
}

impl LongValues {
    /// Replaces the first long value of the reply at the start of `bytes`. Returns whether there was one.
    pub(super) fn skip_next(&mut self, bytes: &mut BytesMut) -> bool {
        let Some(value) = first_long_value(bytes) else {
            return false;
        };
        let rest = bytes.split_off(value.start);
        bytes.extend_from_slice(PLACEHOLDER);
        self.missing = bytes.len()..bytes.len() + value.len();
        bytes.extend_from_slice(&rest);
        true
    }

    /// Removes what has arrived of the skipped value. Returns whether all of it is gone.
    pub(super) fn discard_arrived(&mut self, bytes: &mut BytesMut) -> bool {
        if self.missing.is_empty() {
            return true;
        }
        let end = self.missing.end.min(bytes.len());
        let arrived = end - self.missing.start;
        bytes.copy_within(end.., self.missing.start);
        bytes.truncate(bytes.len() - arrived);
        self.missing.end -= arrived;
        self.missing.is_empty()
    }
}

/// Returns the place of the first long string in a list of strings, with its framing. The list's first entry is never chosen: it is the
/// incarnation record.
fn first_long_value(bytes: &[u8]) -> Option<Range<usize>> {
    let (header, mut start) = line(bytes, 0)?;
    for entry in 0..number(header.strip_prefix(b"*")?)? {
        let (header, mut end) = line(bytes, start)?;
        if header != b"$-1" && &bytes[start..end] != PLACEHOLDER {
            let length = number(header.strip_prefix(b"$")?).filter(|length| *length <= MAX_SKIPPED_BYTES)?;
            end += length + 2;
            if entry > 0 && length > MAX_KEPT_BYTES {
                return Some(start..end);
            }
        }
        start = end;
    }
    None
}

/// Returns the line that begins at `start`, without its CRLF, and where the next one begins.
fn line(bytes: &[u8], start: usize) -> Option<(&[u8], usize)> {
    let rest = bytes.get(start..)?;
    let length = rest.windows(2).position(|pair| pair == b"\r\n")?;
    Some((&rest[..length], start + length + 2))
}

fn number(digits: &[u8]) -> Option<usize> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn string(length: usize) -> String {
        format!("${length}\r\n{}\r\n", "x".repeat(length))
    }

    #[test]
    fn long_values_are_replaced_however_they_arrive() {
        let (long, short) = (string(MAX_KEPT_BYTES + 1), string(MAX_KEPT_BYTES));
        let reply = format!("*5\r\n{long}{long}$-1\r\n{long}{short}+next\r\n");
        let skipped = std::str::from_utf8(PLACEHOLDER).unwrap();
        let expected = format!("*5\r\n{long}{skipped}$-1\r\n{skipped}{short}+next\r\n");
        for size in [1, 7, 1_000, reply.len()] {
            let (mut values, mut bytes) = (LongValues::default(), BytesMut::new());
            for part in reply.as_bytes().chunks(size) {
                bytes.extend_from_slice(part);
                while values.discard_arrived(&mut bytes) && values.skip_next(&mut bytes) {}
            }
            assert_eq!(bytes, expected.as_bytes(), "in parts of {size}");
        }
    }

    #[test]
    fn other_replies_are_left_to_the_decoder() {
        let long = string(MAX_KEPT_BYTES + 1);
        for reply in [
            long.clone(),
            format!("*2\r\n:1\r\n{long}"),
            format!("*1\r\n$-1\r\n{long}"),
            "*2\r\n$-1\r\n$99999999999\r\n".to_owned(),
        ] {
            assert_eq!(first_long_value(reply.as_bytes()), None, "{reply:.20}");
        }
    }
}
