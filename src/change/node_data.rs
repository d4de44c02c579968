//! Reads and writes one node's data that outlives leases: fencing counters and completion marks.
//!
//! Each request has its own timeout, so a scan goes on for as long as the node answers. A request fails if the node has lost its data
//! since its state was read.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::node::scan::Cursor;
use crate::node::{Agreement, Fault, StoredMark};
use crate::protocol::fencing::TEN_YEARS;
use crate::request::Voter;
use crate::sys::runtime::Runtime;
use crate::sys::timer::timeout;

/// How many completion marks one request reads by their keys, or writes.
pub(super) const MARKS_PER_REQUEST: usize = 200;
/// A sample visits about 100,000 keys at most, because the exporter takes one every minute.
const MAX_SAMPLE_PAGES: usize = 500;

/// A node's largest fencing counter, and its completion marks.
pub(super) type Exported = Result<(u64, Vec<StoredMark>), Fault>;

/// The time that a node has for one request.
#[derive(Clone)]
pub(crate) struct RequestTimeout {
    pub(crate) runtime: Runtime,
    pub(crate) after: Duration,
}

impl RequestTimeout {
    pub(super) async fn apply<T>(&self, call: BoxFuture<'static, Result<T, Fault>>) -> Result<T, Fault> {
        let answer = timeout(&self.runtime, self.after, call).await;
        answer.unwrap_or(Err(Fault::Timeout { after: self.after }))
    }
}

/// Access to one incarnation of a node.
pub(super) struct NodeData {
    pub(super) node: Arc<dyn Voter>,
    pub(super) state: Agreement,
    pub(super) timeout: RequestTimeout,
}

impl NodeData {
    /// Scans the node: all of it, or a sample that ends once `enough_marks` are found.
    pub(super) async fn export(&self, enough_marks: Option<usize>) -> Exported {
        let connection = self.node.delivery().connection;
        let mut floor = self.state.min_fencing_counter;
        let mut marks = Vec::new();
        let mut pages = 0;
        let mut cursor = Cursor::start();
        while let Some(from) = cursor.position()
            && enough_marks.is_none_or(|enough| marks.len() < enough && pages < MAX_SAMPLE_PAGES)
        {
            let request = self.node.admin().export(self.state.memory, from);
            let page = self.timeout.apply(request).await?;
            // Skip a counter that is ten years or more ahead of the node's clock. Clients reject such counters, so no token
            // came from it (F5).
            let plausible = page
                .counters
                .into_iter()
                .filter(|counter| counter.saturating_sub(self.state.clock) < TEN_YEARS);
            floor = plausible.fold(floor, u64::max);
            marks.extend(page.marks);
            pages += 1;
            cursor.advance(page.next)?;
        }
        // A reconnect may mean that the server has restarted. A `SCAN` cursor is not valid across a restart, so keys may
        // have been skipped.
        if self.node.delivery().connection != connection {
            return Err(Fault::connection_lost("while its counters were read"));
        }
        Ok((floor, marks))
    }

    /// Returns the completion marks that the node has under these keys.
    pub(super) async fn read(&self, keys: &[Arc<str>]) -> Result<Vec<StoredMark>, Fault> {
        let mut marks = Vec::new();
        for page in keys.chunks(MARKS_PER_REQUEST) {
            let request = self.node.admin().read_marks(self.state.memory, page.to_vec());
            marks.extend(self.timeout.apply(request).await?);
        }
        Ok(marks)
    }

    /// Stores each completion mark, unless the node has one that ends at least as late.
    pub(super) async fn import(&self, marks: &[StoredMark]) -> Result<(), Fault> {
        for page in marks.chunks(MARKS_PER_REQUEST) {
            let request = self.node.admin().import(self.state.memory, page.to_vec());
            self.timeout.apply(request).await?;
        }
        Ok(())
    }
}
