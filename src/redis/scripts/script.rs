//! A script as it is sent: without its comments, and by its digest where the server knows it.

use std::sync::OnceLock;

use tokio_util::bytes::BytesMut;

use crate::redis::wire::resp;

/// A script. Its text is made when it is first used.
pub(crate) struct Script {
    source: fn() -> String,
    sent: OnceLock<(String, String)>,
}

impl Script {
    pub(super) const fn new(source: fn() -> String) -> Script {
        Script {
            source,
            sent: OnceLock::new(),
        }
    }

    pub(crate) fn text(&self) -> &str {
        &self.sent().0
    }

    /// Returns the SHA-1 by which servers know the text.
    pub(crate) fn digest(&self) -> &str {
        &self.sent().1
    }

    /// Encodes a call that carries the text.
    pub(crate) fn by_text(&self, keys: &[String], args: &[String]) -> BytesMut {
        resp::eval(self.text(), keys, args)
    }

    /// Encodes a call that fails with [`NoScript`](crate::node::Fault::NoScript) unless the server has run the text before.
    pub(crate) fn by_digest(&self, keys: &[String], args: &[String]) -> BytesMut {
        let count = keys.len().to_string();
        let words = ["EVALSHA", self.digest(), &count].into_iter();
        resp::command(&Vec::from_iter(
            words.chain(keys.iter().chain(args).map(String::as_str)),
        ))
    }

    fn sent(&self) -> &(String, String) {
        self.sent.get_or_init(|| {
            let source = (self.source)();
            // Empty lines stay, so that a server's error names the right line.
            let code = source
                .lines()
                .map(str::trim)
                .map(|line| if line.starts_with("--") { "" } else { line });
            let text = Vec::from_iter(code).join("\n");
            let digest = sha1_smol::Sha1::from(&text).digest().to_string();
            (text, digest)
        })
    }
}
