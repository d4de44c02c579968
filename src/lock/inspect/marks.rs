//! Lists and deletes a lock's completion marks (L7).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::inspector::Inspector;
use crate::lock::reads;
use crate::node::scan::Cursor;
use crate::node::votes::Votes;
use crate::node::{Fault, MarkState};
use crate::sys::join::join_all;

/// The [completion marks](crate::docs::design::glossary) of one lock on one node. Returned by [`Redlock::marks`](crate::Redlock::marks).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeMarks {
    /// The node's name: an address without credentials.
    pub node: Arc<str>,
    /// The [completion marks](crate::docs::design::glossary), in the order of their names, or why they are unknown.
    pub marks: Result<Vec<MarkState>, Fault>,
}

impl Inspector {
    pub(crate) async fn marks(&self, key: &Arc<str>) -> Vec<NodeMarks> {
        reads::await_admission(&self.context).await;
        let listings = (0..self.nodes.len()).map(|node| async move {
            NodeMarks {
                node: self.nodes[node].name().clone(),
                marks: self.marks_on(node, key).await,
            }
        });
        join_all(listings.collect::<Vec<_>>()).await
    }

    async fn marks_on(&self, node: usize, key: &Arc<str>) -> Result<Vec<MarkState>, Fault> {
        // `SCAN` may return a key twice, so deduplicate by name.
        let mut by_name = BTreeMap::new();
        let mut cursor = Cursor::start();
        let mut connection = None;
        while let Some(from) = cursor.position() {
            let scan = || self.nodes[node].admin().marks(key.clone(), from);
            let page = self.read_page(node, from, &mut connection, scan).await?;
            by_name.extend(page.marks.into_iter().map(|mark| (mark.name.clone(), mark)));
            cursor.advance(page.next)?;
        }
        Ok(by_name.into_values().collect())
    }

    pub(crate) async fn break_mark(&self, key: Arc<str>, name: Arc<str>) -> Votes {
        self.delete_on_all(|node| node.admin().delete_mark(key.clone(), name.clone()))
            .await
    }
}
