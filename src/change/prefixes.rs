//! Finds the other key prefixes on the nodes of a change. Each prefix is a set of its own, which the change does not move.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;

use super::acceptors::Acceptors;
use super::survey::Survey;
use crate::node::Fault;
use crate::options::RECORD_SUFFIX;

/// Returns the other prefixes that have a record on an answering node, and the nodes whose search failed.
///
/// Nodes that stay are searched, too: a node that leaves may be dead, and its prefixes are on the others as well.
pub(super) async fn search(
    acceptors: &Acceptors,
    survey: &Survey,
) -> (Vec<Arc<str>>, Vec<(Arc<str>, Fault)>) {
    let searches = survey.readings.values().flatten().map(|reading| async {
        (
            reading.address.clone(),
            prefixes_on(acceptors, &reading.address).await,
        )
    });
    let (mut prefixes, mut unsearched) = (BTreeSet::new(), Vec::new());
    for (address, found) in join_all(searches).await {
        match found {
            Ok(found) => prefixes.extend(found),
            Err(fault) => unsearched.push((address, fault)),
        }
    }
    prefixes.remove(&acceptors.prefix);
    (Vec::from_iter(prefixes), unsearched)
}

async fn prefixes_on(acceptors: &Acceptors, address: &str) -> Result<Vec<Arc<str>>, Fault> {
    let (node, pattern) = (acceptors.node(address)?, format!("*{RECORD_SUFFIX}"));
    let (mut prefixes, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next {
        let page = acceptors.in_time(node.scan(&pattern, from)).await?;
        let found = page.keys.iter().filter_map(|key| key.strip_suffix(RECORD_SUFFIX));
        prefixes.extend(found.map(Arc::from));
        next = page.next;
    }
    Ok(prefixes)
}
