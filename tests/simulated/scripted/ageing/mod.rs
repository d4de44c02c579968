//! The scripts that keep a node's data small, beside plain models of what the node must remember.

mod backups;
mod registrations;

use quorlock::simulation::lock_script::with_values;

use crate::node_model::{Keyspace, Resp, Runner};

/// The node's time at the start, in milliseconds since 1970.
const START: i64 = 1_795_000_000_000;

const MODULES: [(&str, &str); 4] = [
    (
        "stored",
        include_str!("../../../../src/redis/scripts/modules/stored.lua"),
    ),
    (
        "registrations",
        include_str!("../../../../src/redis/scripts/modules/registrations.lua"),
    ),
    (
        "marks",
        include_str!("../../../../src/redis/scripts/modules/marks.lua"),
    ),
    (
        "backup",
        include_str!("../../../../src/redis/scripts/modules/backup.lua"),
    ),
];

/// A script that may require the [`MODULES`].
pub(super) struct Script(Runner);

impl Script {
    pub(super) fn new(body: &str) -> Script {
        let mut text = "local modules, loaded = {}, {}
            local function require(name) loaded[name] = loaded[name] or modules[name]() return loaded[name] end\n"
            .to_owned();
        for (name, module) in MODULES {
            text += &format!("function modules.{name}()\n{module}\nend\n");
        }
        Script(Runner::new(&with_values(&(text + body))).unwrap())
    }

    pub(super) fn run(&self, node: &mut Keyspace, keys: &[&str], arguments: &[&str]) -> Resp {
        let reply = self.try_run(node, keys, arguments);
        assert!(!matches!(reply, Resp::Error(_)), "{reply:?}");
        reply
    }

    pub(super) fn try_run(&self, node: &mut Keyspace, keys: &[&str], arguments: &[&str]) -> Resp {
        let keys = keys.iter().map(|key| key.as_bytes());
        self.0
            .run(node, keys, arguments.iter().map(|word| word.as_bytes()))
    }
}

fn new_node() -> Keyspace {
    let mut node = Keyspace::default();
    node.now = START * 1_000;
    node
}

/// Lets time pass, and returns the node's time in milliseconds.
fn advance(node: &mut Keyspace, millis: i64) -> i64 {
    node.now += millis * 1_000;
    node.now / 1_000
}
