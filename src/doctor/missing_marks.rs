//! Counts the completion marks that a node lacks although another node has them.
//!
//! A node that has lost its data lacks all earlier marks, so a sample is enough to notice that.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::change::RequestTimeout;
use crate::change::marks::{Comparison, keys_of};
use crate::request::Nodes;
use crate::sys::join::join_all;
use crate::sys::runtime::Runtime;

/// The scan of a node ends once it has found this many marks.
const SAMPLE_SIZE: usize = 1_000;
/// A node that is slower is left out. Other checks report such a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a write or a deletion gets to reach all nodes.
const WRITE_DELAY: Duration = Duration::from_secs(1);
/// A mark with less time left is ignored, because its copies do not expire at the same moment.
const MIN_TTL: Duration = Duration::from_secs(60);

/// Returns the nodes that lack marks, each with a lower bound of their number.
pub(super) async fn count(sets: Vec<Nodes>, runtime: Runtime) -> Vec<(Arc<str>, usize)> {
    let timeout = RequestTimeout {
        runtime,
        after: REQUEST_TIMEOUT,
    };
    let counts: Vec<_> = sets.iter().map(|nodes| count_in_set(nodes, &timeout)).collect();
    join_all(counts).await.concat()
}

async fn count_in_set(nodes: &Nodes, timeout: &RequestTimeout) -> Vec<(Arc<str>, usize)> {
    if nodes.members().len() == 1 {
        return Vec::new();
    }
    let (mut comparison, keys) = Comparison::scan(nodes, timeout, Some(SAMPLE_SIZE)).await;
    let before = comparison.missing(&keys).await;
    let keys = keys_of(&before);
    if keys.is_empty() {
        return Vec::new();
    }
    sleep(WRITE_DELAY).await;
    let after = comparison.missing(&keys).await;

    let mut counts = Vec::new();
    for ((node, before), after) in nodes.members().iter().zip(before).zip(after) {
        // The values are compared, too, because a frequent job may be writing its next mark by now.
        let before: HashMap<_, _> = before
            .into_iter()
            .map(|stored| (stored.key, stored.mark))
            .collect();
        let lasting = after
            .iter()
            .filter(|stored| stored.ttl >= MIN_TTL && before.get(&stored.key) == Some(&stored.mark));
        let count = lasting.count();
        if count > 0 {
            counts.push((node.name().clone(), count));
        }
    }
    counts
}
