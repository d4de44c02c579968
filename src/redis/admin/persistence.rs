//! Tells whether a server lacks an append-only file.

use crate::node::Fault;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::connection::probe::info::Info;
use crate::redis::wire::resp;

/// Returns whether the server says that it has no append-only file. Reads `INFO`, because managed services
/// forbid `CONFIG GET`.
pub(crate) async fn lacks_append_only_file(pipeline: &Pipeline) -> Result<bool, Fault> {
    let reply = pipeline.ask_one(resp::command(&["INFO"])).await?;
    Ok(Info::read(reply.as_str().unwrap_or_default()).number("aof_enabled") == Some(0))
}
