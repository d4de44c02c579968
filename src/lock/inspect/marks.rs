//! Lists and deletes a lock's completion marks: the keys that record which scheduled work is done (L7).

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;

use super::inspector::Inspector;
use crate::node::votes::Votes;
use crate::node::{Admin, Fault, MarkState, Node};

/// The completion marks of one lock on one node. They record which scheduled work is done. Returned by
/// [`Redlock::marks`](crate::Redlock::marks).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeMarks {
    /// The node's name: an address without credentials.
    pub node: Arc<str>,
    /// The keys that record finished work, in the order of their names, or why they are unknown.
    pub marks: Result<Vec<MarkState>, Fault>,
}

impl Inspector {
    pub(crate) async fn marks(&self, key: &Arc<str>) -> Vec<NodeMarks> {
        let listings = self.nodes.iter().map(|node| async move {
            NodeMarks {
                node: node.name().clone(),
                marks: self.marks_on(node, key).await,
            }
        });
        join_all(listings.collect::<Vec<_>>()).await
    }

    async fn marks_on(&self, node: &Arc<dyn Node>, key: &Arc<str>) -> Result<Vec<MarkState>, Fault> {
        // `SCAN` may return a key twice, so deduplicate by name.
        let mut by_name = BTreeMap::new();
        let mut next = Some(0);
        while let Some(from) = next {
            let page = self
                .with_timeout(node.maintenance().marks(key.clone(), from))
                .await?;
            by_name.extend(page.marks.into_iter().map(|mark| (mark.name.clone(), mark)));
            next = page.next;
        }
        Ok(by_name.into_values().collect())
    }

    pub(crate) async fn break_mark(&self, key: Arc<str>, name: Arc<str>) -> Votes {
        self.delete_on_all(|node| node.maintenance().delete_mark(key.clone(), name.clone()))
            .await
    }
}
