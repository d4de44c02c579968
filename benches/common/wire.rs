//! The floor's requests, as the description of Redlock has them: `SET NX PX`, and a script that compares and deletes.

use std::time::Duration;

const UNLOCK: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) else return 0 end";

/// A key prefix that is as long as quorlock's.
pub(crate) const PREFIX: &str = "handmade:";

/// The length of the reply to [`load_script`].
pub(crate) const LOADED: usize = "$40\r\n".len() + 40 + 2;

pub(crate) fn load_script() -> Vec<u8> {
    command(&["SCRIPT", "LOAD", UNLOCK])
}

pub(crate) fn digest(loaded: &[u8; LOADED]) -> String {
    String::from_utf8_lossy(&loaded[LOADED - 42..LOADED - 2]).into_owned()
}

pub(crate) fn acquire(key: &str, token: &str, ttl: Duration) -> Vec<u8> {
    command(&["SET", key, token, "NX", "PX", &ttl.as_millis().to_string()])
}

pub(crate) fn release(digest: &str, key: &str, token: &str) -> Vec<u8> {
    command(&["EVALSHA", digest, "1", key, token])
}

pub(crate) fn command(words: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
    }
    bytes
}

/// Splits a connection's bytes into replies, each of which is one line.
#[derive(Default)]
pub(crate) struct Replies {
    line: Vec<u8>,
}

impl Replies {
    /// Adds bytes, and returns how many replies they complete. Fails unless each is `OK` or one deleted key.
    pub(crate) fn count(&mut self, bytes: &[u8]) -> Result<usize, String> {
        let (mut replies, mut failure) = (0, None);
        for &byte in bytes {
            self.line.push(byte);
            if byte == b'\n' {
                if self.line != b"+OK\r\n" && self.line != b":1\r\n" {
                    failure = Some(String::from_utf8_lossy(self.line.trim_ascii()).into_owned());
                }
                self.line.clear();
                replies += 1;
            }
        }
        failure.map_or(Ok(replies), Err)
    }
}
