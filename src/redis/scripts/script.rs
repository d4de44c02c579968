//! Prepares a Lua script for sending: adds its modules, strips its comments, replaces the names of `names.rs`, and computes the SHA-1
//! for `EVALSHA`.

use std::sync::OnceLock;

use tokio_util::bytes::BytesMut;

use super::names::replace_names;
use crate::redis::wire::resp;

/// Returns the text of a script, after the files of `modules/` that it may `require`. Redis has no `require` of its own. This one
/// runs a module when a call first needs it, so the call does not pay for allocating the functions of other modules.
///
/// The constructor of `loaded` reserves room for eight modules, which is cheaper than letting the table grow.
macro_rules! with_modules {
    ($script:literal, $($module:literal),+) => {
        concat!(
            "local loaded local function require(name, runs) if runs then\n",
            $("if name == '", $module, "' then\n", include_str!(concat!("modules/", $module, ".lua")), "end\n",)+
            "end
            loaded = loaded or { _ = nil, _ = nil, _ = nil, _ = nil, _ = nil }
            local module = loaded[name]
            if module then return module end
            module = require(name, true)
            loaded[name] = module
            return module end\n",
            include_str!($script)
        )
    };
}
pub(super) use with_modules;

/// A Lua script. Its text and digest are computed on first use.
pub(crate) struct Script {
    source: fn() -> String,
    sent: OnceLock<(String, String)>,
}

impl Script {
    pub(crate) const fn new(source: fn() -> String) -> Script {
        Script {
            source,
            sent: OnceLock::new(),
        }
    }

    pub(crate) fn text(&self) -> &str {
        &self.sent().0
    }

    /// Returns the SHA-1 under which servers cache the script.
    pub(crate) fn digest(&self) -> &str {
        &self.sent().1
    }

    /// Encodes an `EVAL`, which includes the script's text.
    pub(crate) fn by_text(&self, keys: &[String], args: &[String]) -> BytesMut {
        resp::eval(self.text(), keys, args)
    }

    /// Encodes an `EVALSHA`. It fails with [`NoScript`](crate::node::Fault::NoScript) unless the server has cached the script.
    pub(crate) fn by_digest(&self, keys: &[String], args: &[String]) -> BytesMut {
        let count = keys.len().to_string();
        let mut words = vec!["EVALSHA", self.digest(), &count];
        words.extend(keys.iter().chain(args).map(String::as_str));
        resp::command(&words)
    }

    fn sent(&self) -> &(String, String) {
        self.sent.get_or_init(|| {
            let source = (self.source)();
            // A comment becomes an empty line, so that the line numbers in a server's error match the joined script.
            let code = source
                .lines()
                .map(str::trim)
                .map(|line| if line.starts_with("--") { "" } else { line });
            let text = replace_names(&code.collect::<Vec<_>>().join("\n"));
            let digest = sha1_smol::Sha1::from(&text).digest().to_string();
            (text, digest)
        })
    }
}
