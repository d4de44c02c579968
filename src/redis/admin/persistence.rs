//! Tells whether a server loses all of its data in a restart.

use crate::node::Fault;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::wire::resp::{self, Value};

/// The settings of a server that writes neither an append-only file nor snapshots.
const NO_PERSISTENCE: [(&str, &str); 2] = [("appendonly", "no"), ("save", "")];

/// Returns whether the server is known to have no persistence. Fails if the server rejects `CONFIG GET`.
pub(crate) async fn is_off(pipeline: &Pipeline) -> Result<bool, Fault> {
    // Redis 6 takes only one name in a `CONFIG GET`.
    for (name, off) in NO_PERSISTENCE {
        let reply = pipeline.ask_one(resp::command(&["CONFIG", "GET", name])).await?;
        if !matches!(reply, Value::List(pair) if pair.get(1).and_then(Value::as_str) == Some(off)) {
            return Ok(false);
        }
    }
    Ok(true)
}
