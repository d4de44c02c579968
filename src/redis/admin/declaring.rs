//! Runs a script that can do without some of its keys.
//!
//! Some servers refuse a key that a script has not declared. But every server refuses a whole call that declares a key which the user's
//! ACL patterns exclude.

use crate::node::Fault;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::scripts::Script;
use crate::redis::scripts::table::TableAccess;
use crate::redis::wire::resp::Value;

/// Runs `script` with `keys`, followed by the `optional` keys and the table of counters as far as the user may declare them.
/// Keys that a script finds itself, such as a lock's marks, cannot be declared.
pub(super) async fn eval(
    pipeline: &Pipeline,
    script: &'static Script,
    keys: &[String],
    optional: &[String],
    arguments: &[String],
) -> Result<Value, Fault> {
    let link = pipeline.connected()?;
    let mut all_keys = [keys, optional].concat();
    if link.target().table != TableAccess::Forbidden {
        all_keys.push(link.target().table_key.to_string());
    }
    match pipeline.run_script(script, &all_keys, arguments).await {
        Err(Fault::NoPermission { .. }) => pipeline.run_script(script, keys, arguments).await,
        answer => answer,
    }
}
