//! Finds the other key prefixes on the nodes of a change.
//!
//! Each prefix has its own node set, and a change moves only one prefix. The plan lists the others, so that the
//! operator does not shut down a server which they still need.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::acceptors::Acceptors;
use super::survey::Survey;
use crate::node::Fault;
use crate::node::scan::Cursor;
use crate::options::RECORD_SUFFIX;
use crate::sys::join::join_all;

/// A node's address, and why its search has failed.
type FailedNode = (Arc<str>, Fault);

/// Returns the other key prefixes that clients have used on a reachable node, and the nodes whose search failed. Each
/// such prefix has a `#node` key.
///
/// This also searches the nodes that stay in the set: a node that is being removed may be dead, and the remaining nodes
/// have the same prefixes.
pub(super) async fn search(acceptors: &Acceptors, survey: &Survey) -> (Vec<Arc<str>>, Vec<FailedNode>) {
    let searches = survey.snapshots.values().flatten().map(|snapshot| async {
        (
            snapshot.address.clone(),
            prefixes_on(acceptors, &snapshot.address).await,
        )
    });
    let mut prefixes = BTreeSet::new();
    let mut unsearched = Vec::new();
    for (address, found) in join_all(searches).await {
        match found {
            Ok(found) => prefixes.extend(found),
            Err(fault) => unsearched.push((address, fault)),
        }
    }
    prefixes.remove(&acceptors.prefix);
    (prefixes.into_iter().collect(), unsearched)
}

async fn prefixes_on(acceptors: &Acceptors, address: &str) -> Result<Vec<Arc<str>>, Fault> {
    let node = acceptors.node(address)?;
    let pattern = format!("*{RECORD_SUFFIX}");
    let mut prefixes = Vec::new();
    let mut cursor = Cursor::start();
    while let Some(from) = cursor.position() {
        let page = acceptors.with_timeout(node.admin().scan(&pattern, from)).await?;
        let found = page.keys.iter().filter_map(|key| key.strip_suffix(RECORD_SUFFIX));
        prefixes.extend(found.map(Arc::from));
        cursor.advance(page.next)?;
    }
    Ok(prefixes)
}
