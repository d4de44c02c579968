//! Removes the fencing counters that a benchmark has created, because `quorlock init` would take them for a
//! sign of use (M8).

use std::sync::Arc;

use super::handle::NodeHandle;
use crate::node::Fault;
use crate::options::{COUNTER_SUFFIX, SET_SUFFIX, VIEWS_SUFFIX};
use crate::protocol::set::record::MembershipRecord;
use crate::redis::connection::link::Link;
use crate::redis::scripts::DELETE_UNUSED_TABLE;
use crate::redis::wire::resp;

const KEYS_PER_COMMAND: usize = 500;

/// Deletes the counter keys of the locks with these `keys`, and the table if only this client has used it.
pub(crate) async fn remove(node: &NodeHandle, keys: &[Arc<str>]) -> Result<(), Fault> {
    let link = node.pipeline.connected()?;
    for keys in keys.chunks(KEYS_PER_COMMAND) {
        let counters = keys
            .iter()
            .map(|key| format!("{}{COUNTER_SUFFIX}", node.endpoint.key(key)));
        let counters = Vec::from_iter(counters);
        let words = Vec::from_iter(["DEL"].into_iter().chain(counters.iter().map(String::as_str)));
        node.pipeline.ask(&link, &[resp::command(&words)]).await?;
    }
    if link.had_table == Some(false) {
        delete_unused_table(node, &link).await?;
    }
    Ok(())
}

/// Deletes the table, unless another client may have counted in it. Before a client takes its first lock, it
/// registers, and marks its node list as used in the membership record (M4, M8). A benchmark does neither.
async fn delete_unused_table(node: &NodeHandle, link: &Arc<Link>) -> Result<(), Fault> {
    let target = link.target();
    let [set_key, views_key] = [SET_SUFFIX, VIEWS_SUFFIX].map(|suffix| format!("{}{suffix}", target.prefix));
    let stored = node.pipeline.ask_one(resp::command(&["GET", &set_key])).await?;
    let stored = stored.as_str().unwrap_or_default();
    let is_unused = |record: MembershipRecord| record.used_lists().next().is_none();
    if stored.is_empty() || stored.parse().is_ok_and(is_unused) {
        let keys = [target.table_key.to_string(), set_key, views_key];
        let deletion = resp::eval(DELETE_UNUSED_TABLE, &keys, &[stored.to_owned()]);
        // Only this connection has seen that the table was missing.
        node.pipeline.ask(link, &[deletion]).await?;
    }
    Ok(())
}
