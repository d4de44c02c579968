//! Tells whether a server has an append-only file.

use crate::node::Fault;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::connection::probe::info::Info;
use crate::redis::wire::resp;

/// Returns whether the server has an append-only file, if it tells. Reads `INFO`, because managed services
/// forbid `CONFIG GET`.
pub(crate) async fn has_append_only_file(pipeline: &Pipeline) -> Result<Option<bool>, Fault> {
    let reply = pipeline.ask_one(resp::command(&["INFO"])).await?;
    let enabled = Info::read(reply.as_str().unwrap_or_default()).number("aof_enabled");
    Ok(enabled.map(|flag| flag != 0))
}
