//! Encodes commands and decodes replies in RESP2, the Redis wire protocol.
//!
//! A command is an array of bulk strings, called *words* here. The decoder is strict, and limits the size, the number
//! of entries and the nesting of a reply, so that a faulty server cannot exhaust the client's memory or stack.

use std::borrow::Cow;
use std::fmt::NumBuffer;

use smallvec::SmallVec;
use tokio_util::bytes::BytesMut;

use super::fault;
use crate::node::Fault;

/// The size limit for one line of a reply: a status, an error or a number.
const MAX_LINE_BYTES: usize = 64 * 1_024;
/// The size limit for a bulk string.
const MAX_STRING_BYTES: usize = 1_024 * 1_024;
/// A reply that is still incomplete after this many bytes is rejected.
const MAX_REPLY_BYTES: usize = 2 * MAX_STRING_BYTES;
/// The limit for the entries of a reply, including those of nested lists.
const MAX_ENTRIES: usize = 65_536;
/// The limit for the nesting of lists. `CLUSTER SLOTS` has four levels.
const MAX_DEPTH: usize = 5;

/// Of the replies that are a single string, only `INFO` grows beyond the limit on a working server.
pub(crate) const LONG_STRING: &str = "a string of over 1 MiB. If the server's INFO is that long, because scripts have returned many \
                           different errors, run CONFIG RESETSTAT there";

/// A reply, or an entry of one.
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub))]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A missing value.
    Nil,
    /// A number.
    Integer(i64),
    /// A status or a string. An owner token needs no allocation.
    Text(SmallVec<u8, 36>),
    /// An error's text.
    Error(String),
    /// A list.
    List(Vec<Value>),
}

impl Value {
    /// Returns the text. `None` for anything else, and for text that is not UTF-8.
    pub(crate) fn as_str(&self) -> Option<&str> {
        match self {
            Value::Text(text) => std::str::from_utf8(text).ok(),
            _ => None,
        }
    }

    /// As `as_str`, but replaces the bytes that are not UTF-8.
    pub(crate) fn to_str_lossy(&self) -> Option<Cow<'_, str>> {
        match self {
            Value::Text(text) => Some(String::from_utf8_lossy(text)),
            _ => None,
        }
    }

    /// Turns an error reply into a `Fault`, and returns any other reply unchanged.
    pub(crate) fn into_result(self) -> Result<Value, Fault> {
        match self {
            Value::Error(message) => Err(fault::from_message(&message)),
            other => Ok(other),
        }
    }

    /// Returns the value of the field `name`, in a list of alternating names and values.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        let Value::List(fields) = self else { return None };
        let (pairs, _) = fields.as_chunks();
        let [_, value] = pairs.iter().find(|[key, _]| key.as_str() == Some(name))?;
        value.as_str()
    }

    /// Returns the number. `None` for anything else.
    pub(crate) fn as_i64(&self) -> Option<i64> {
        match self {
            Value::Integer(number) => Some(*number),
            _ => None,
        }
    }

    /// Converts the reply to `TIME`, which has seconds and microseconds. `None` for anything else.
    pub(crate) fn as_micros(&self) -> Option<i64> {
        let Value::List(parts) = self else { return None };
        let [seconds, micros] = &parts[..] else {
            return None;
        };
        let number = |part: &Value| part.as_str()?.parse::<i64>().ok();
        number(seconds)?
            .checked_mul(1_000_000)?
            .checked_add(number(micros)?)
    }

    /// Describes the type of this value, for error messages.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Integer(_) => "a number",
            Value::Text(_) => "a string",
            Value::Error(_) => "an error",
            Value::List(_) => "a list",
        }
    }
}

/// Encodes a command from its name and its arguments.
pub(crate) fn command<W: AsRef<[u8]>>(words: &[W]) -> BytesMut {
    let mut command = BytesMut::new();
    head(words.len(), &mut command);
    for text in words {
        word(text.as_ref(), &mut command);
    }
    command
}

/// Encodes an `EVAL` command, which sends the script's whole text.
pub(crate) fn eval(script: &str, keys: &[String], args: &[String]) -> BytesMut {
    let count = keys.len().to_string();
    let mut words = vec!["EVAL", script, &count];
    words.extend(keys.iter().chain(args).map(String::as_str));
    command(&words)
}

/// Appends the header of a command with this many words.
pub(crate) fn head(words: usize, to: &mut BytesMut) {
    to.extend_from_slice(b"*");
    digits(words as u64, to);
    to.extend_from_slice(b"\r\n");
}

/// Appends one word of a command, as a bulk string.
#[inline]
pub(crate) fn word(bytes: &[u8], to: &mut BytesMut) {
    word_head(bytes.len(), to);
    to.extend_from_slice(bytes);
    to.extend_from_slice(b"\r\n");
}

/// Appends one word that consists of several parts.
#[inline(always)]
pub(crate) fn joined_word(parts: [&str; 3], to: &mut BytesMut) {
    word_head(parts.iter().map(|part| part.len()).sum(), to);
    for part in parts {
        if !part.is_empty() {
            to.extend_from_slice(part.as_bytes());
        }
    }
    to.extend_from_slice(b"\r\n");
}

#[inline(always)]
fn word_head(length: usize, to: &mut BytesMut) {
    match u8::try_from(length) {
        // Each append has a fixed cost, so write the header of a short word in a single append.
        Ok(length @ ..10) => to.extend_from_slice(&[b'$', b'0' + length, b'\r', b'\n']),
        Ok(length @ ..100) => {
            to.extend_from_slice(&[b'$', b'0' + length / 10, b'0' + length % 10, b'\r', b'\n'])
        }
        _ => {
            to.extend_from_slice(b"$");
            digits(length as u64, to);
            to.extend_from_slice(b"\r\n");
        }
    }
}

/// Appends a decimal number as one word.
pub(crate) fn number_word(number: u64, to: &mut BytesMut) {
    word(number.format_into(&mut NumBuffer::new()).as_bytes(), to);
}

/// Appends one word whose bytes `write` appends directly to the buffer. This avoids a temporary allocation.
pub(crate) fn word_with(write: impl FnOnce(&mut BytesMut), to: &mut BytesMut) {
    // The length is not known yet. Reserve two digits for it, which fits most words. If the length has another number
    // of digits, shift the word afterwards.
    const PLACEHOLDER: &[u8] = b"$00\r\n";
    let start = to.len();
    to.extend_from_slice(PLACEHOLDER);
    write(to);
    let end = to.len();
    let mut digits = NumBuffer::new();
    let length = (end - start - PLACEHOLDER.len())
        .format_into(&mut digits)
        .as_bytes();
    let word_start = start + 1 + length.len() + 2;
    if word_start != start + PLACEHOLDER.len() {
        let moved_end = word_start + (end - start - PLACEHOLDER.len());
        to.resize(end.max(moved_end), 0);
        to.copy_within(start + PLACEHOLDER.len()..end, word_start);
        to.truncate(moved_end);
        to[word_start - 2..word_start].copy_from_slice(b"\r\n");
    }
    to[start + 1..word_start - 2].copy_from_slice(length);
    to.extend_from_slice(b"\r\n");
}

/// Appends the decimal digits of `number`, without RESP framing.
pub(crate) fn digits(number: u64, to: &mut BytesMut) {
    to.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
}

/// Decodes the first reply in `bytes`. Returns it with its length; `None` if it is not complete. Fails as soon as the bytes
/// cannot be the beginning of a reply within the limits.
pub(crate) fn decode(bytes: &[u8]) -> Result<Option<(Value, usize)>, Fault> {
    let mut decoder = Decoder::new(bytes);
    match decoder.value(0) {
        Ok(value) => Ok(Some((value, decoder.position))),
        Err(DecodeError::Incomplete) if bytes.len() < MAX_REPLY_BYTES => Ok(None),
        Err(DecodeError::Incomplete) => Err(Fault::protocol("a reply that is too long")),
        Err(DecodeError::Invalid(detail)) => Err(Fault::protocol(detail)),
    }
}

/// Decodes only the header of the list with which `bytes` must begin. Returns the number of entries, which is at most
/// `max_entries`, and the header's length; `None` if the header is not complete. A nil list has no entries.
pub(super) fn decode_list_head(bytes: &[u8], max_entries: usize) -> Result<Option<(usize, usize)>, Fault> {
    let mut decoder = Decoder::new(bytes);
    match decoder.length(max_entries) {
        Ok(entries) => Ok(Some((entries.unwrap_or(0), decoder.position))),
        Err(DecodeError::Incomplete) => Ok(None),
        Err(DecodeError::Invalid(detail)) => Err(Fault::protocol(detail)),
    }
}

enum DecodeError {
    Incomplete,
    Invalid(&'static str),
}

struct Decoder<'a> {
    bytes: &'a [u8],
    position: usize,
    entries: usize,
}

impl<'a> Decoder<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Decoder {
            bytes,
            position: 0,
            entries: 0,
        }
    }

    #[inline(always)]
    fn value(&mut self, depth: usize) -> Result<Value, DecodeError> {
        self.entries += 1;
        if self.entries > MAX_ENTRIES {
            return Err(DecodeError::Invalid("a reply of too many entries"));
        }
        match self.bytes.get(self.position).ok_or(DecodeError::Incomplete)? {
            b'+' => Ok(Value::Text(SmallVec::from(self.line()?))),
            b'-' => Ok(Value::Error(String::from_utf8_lossy(self.line()?).into_owned())),
            b':' => Ok(Value::Integer(self.number()?)),
            b'$' => match self.length(usize::MAX)? {
                Some(length) if length <= MAX_STRING_BYTES => self.text(length),
                Some(_) if depth == 0 => Err(DecodeError::Invalid(LONG_STRING)),
                Some(_) => Err(DecodeError::Invalid("a string of over 1 MiB in a list")),
                None => Ok(Value::Nil),
            },
            b'*' if depth == MAX_DEPTH => Err(DecodeError::Invalid("lists that are nested too deep")),
            b'*' => match self.length(MAX_ENTRIES)? {
                Some(length) => self.list(length, depth),
                None => Ok(Value::Nil),
            },
            // The first byte of a TLS alert or handshake record.
            0x15 | 0x16 => Err(DecodeError::Invalid("it speaks TLS; write rediss:// in its URL")),
            _ => Err(DecodeError::Invalid("it does not speak the Redis protocol")),
        }
    }

    fn list(&mut self, length: usize, depth: usize) -> Result<Value, DecodeError> {
        // A faulty server may announce any length, so reserve no more than a batch of requests needs.
        let mut entries = Vec::with_capacity(length.min(512));
        for _ in 0..length {
            entries.push(self.value(depth + 1)?);
        }
        Ok(Value::List(entries))
    }

    /// Consumes a line, and returns it without its type byte and its CRLF.
    #[inline(always)]
    fn line(&mut self) -> Result<&'a [u8], DecodeError> {
        let rest = &self.bytes[self.position..];
        let searched = &rest[..rest.len().min(MAX_LINE_BYTES)];
        match searched.iter().position(|byte| *byte == b'\n') {
            Some(end) if end >= 2 && rest[end - 1] == b'\r' => {
                self.position += end + 1;
                Ok(&rest[1..end - 1])
            }
            Some(_) => Err(DecodeError::Invalid("a line that does not end in CRLF")),
            None if searched.len() == MAX_LINE_BYTES => Err(DecodeError::Invalid("a line that is too long")),
            None => Err(DecodeError::Incomplete),
        }
    }

    /// Consumes the body of a bulk string, and its CRLF.
    fn text(&mut self, length: usize) -> Result<Value, DecodeError> {
        let rest = &self.bytes[self.position..];
        let text = rest.get(..length + 2).ok_or(DecodeError::Incomplete)?;
        if &text[length..] != b"\r\n" {
            return Err(DecodeError::Invalid("a string of another length than announced"));
        }
        self.position += length + 2;
        Ok(Value::Text(SmallVec::from(&text[..length])))
    }

    /// Consumes a line that has a number.
    #[inline(always)]
    fn number(&mut self) -> Result<i64, DecodeError> {
        // Fencing tokens are most of a reply, so the usual number is read in one pass. Up to 18 digits cannot overflow.
        let rest = &self.bytes[self.position + 1..];
        let (mut number, mut digits) = (0, 0);
        for digit in rest.iter().take(18).take_while(|byte| byte.is_ascii_digit()) {
            number = 10 * number + i64::from(digit - b'0');
            digits += 1;
        }
        if digits > 0 && rest[digits..].starts_with(b"\r\n") {
            self.position += 1 + digits + 2;
            return Ok(number);
        }
        let line = std::str::from_utf8(self.line()?).unwrap_or_default();
        line.parse().map_err(|_| DecodeError::Invalid("not a number"))
    }

    /// Consumes the length of a string or a list. `None` for -1, which encodes nil.
    #[inline(always)]
    fn length(&mut self, max: usize) -> Result<Option<usize>, DecodeError> {
        if self.bytes[self.position + 1..].starts_with(b"-1\r\n") {
            self.position += 5;
            return Ok(None);
        }
        match usize::try_from(self.number()?) {
            Ok(length) if length <= max => Ok(Some(length)),
            _ => Err(DecodeError::Invalid("a length out of bounds")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_with_matches_word() {
        for length in [0, 1, 9, 10, 99, 100, 999, 1_000] {
            let bytes: Vec<u8> = (0..length).map(|number| number as u8).collect();
            let mut copied = BytesMut::from("before");
            let mut in_place = BytesMut::from("before");
            word(&bytes, &mut copied);
            word_with(|to| to.extend_from_slice(&bytes), &mut in_place);
            assert_eq!(
                copied,
                [format!("before${length}\r\n").as_bytes(), &bytes, b"\r\n"].concat()
            );
            assert_eq!(in_place, copied);
        }
    }

    fn text(text: &str) -> Value {
        Value::Text(text.as_bytes().into())
    }

    #[test]
    fn number_matches_std_parse() {
        let large = [
            i64::MAX.unsigned_abs(),
            i64::MIN.unsigned_abs(),
            i64::MIN.unsigned_abs() + 1,
        ]
        .map(|number| number.to_string());
        for digits in [
            "", "0", "017", "1a", " 1", "-1", "²", &large[0], &large[1], &large[2],
        ] {
            for text in ["", "+", "-"].map(|sign| format!("{sign}{digits}")) {
                let line = format!(":{text}\r\n");
                assert_eq!(
                    Decoder::new(line.as_bytes()).number().ok(),
                    text.parse().ok(),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn decodes_exactly_one_reply() {
        for (bytes, value) in [
            ("+OK\r\n", text("OK")),
            ("-ERR no\r\n", Value::Error("ERR no".into())),
            (":-3\r\n", Value::Integer(-3)),
            ("$-1\r\n", Value::Nil),
            ("*-1\r\n", Value::Nil),
            ("$4\r\na\r\nb\r\n", text("a\r\nb")),
            ("*0\r\n", Value::List(vec![])),
            (
                "*2\r\n*3\r\n:1\r\n$1\r\nx\r\n:0\r\n:7\r\n",
                Value::List(vec![
                    Value::List(vec![Value::Integer(1), text("x"), Value::Integer(0)]),
                    Value::Integer(7),
                ]),
            ),
        ] {
            let more = format!("{bytes}+next\r\n");
            assert_eq!(decode(more.as_bytes()).unwrap(), Some((value, bytes.len())));
            for end in 0..bytes.len() {
                assert_eq!(
                    decode(&bytes.as_bytes()[..end]).unwrap(),
                    None,
                    "{bytes:?} to {end}"
                );
            }
        }
    }

    #[test]
    fn rejects_malformed_replies() {
        let deep = "*1\r\n".repeat(100_000);
        let long = format!("+{}", "x".repeat(MAX_LINE_BYTES));
        let text = format!("$1000000\r\n{}\r\n", "x".repeat(1_000_000));
        let many = format!("*4\r\n{}", text.repeat(3));
        for bytes in [
            "HTTP/1.1 400\r\n",
            "\u{15}\u{3}\u{3}",
            "\r\n",
            "+a\n",
            ":x\r\n",
            ":\r\n",
            "$-2\r\n",
            "$99999999999\r\n",
            "*1000000\r\n",
            "$1\r\nab\r\n",
            ":+-1\r\n",
            &deep,
            &long,
            &many,
            "_\r\n",
            "%1\r\n",
        ] {
            assert!(decode(bytes.as_bytes()).is_err(), "{:.20}", bytes);
        }
    }

    #[test]
    fn commands_are_lists_of_strings() {
        let encoded = eval("return 1", &["a b".into()], &[String::new()]);
        let words = ["EVAL", "return 1", "1", "a b", ""].map(text);
        assert_eq!(
            decode(&encoded),
            Ok(Some((Value::List(words.into()), encoded.len())))
        );
    }
}
