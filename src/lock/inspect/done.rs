//! Reads whether occurrences of scheduled work are done, without acquiring the lock or scanning keys.
//!
//! Finished work leaves a completion mark, a key beside the lock's key. The marks are read directly from all nodes.

use std::sync::Arc;

use futures_util::future::join_all;

use super::inspector::Inspector;
use crate::protocol::quorum::quorum;
use crate::schedule::occurrence::{Occurrence, Progress};
use crate::schedule::period;

impl Inspector {
    /// Returns for each run of a scheduled job (occurrence) whether it is done. An entry is `None` if no node has the key that
    /// records this, but fewer than a quorum of nodes could be read.
    pub(crate) async fn are_done(&self, key: &str, occurrences: &[Occurrence]) -> Vec<Option<bool>> {
        // The key that records an occurrence as done has the same name as the key that records the last finished period of a lock
        // named `{key}{infix}`. So inspecting that lock reads it (L6).
        let keys: Arc<[Arc<str>]> = occurrences
            .iter()
            .map(|occurrence| format!("{key}{}", occurrence.key.infix).into())
            .collect();
        let members = self.nodes.members().len();
        let answers = join_all((0..members).map(|node| self.read(node, keys.clone()))).await;
        let mut verdicts = Vec::new();
        for (index, occurrence) in occurrences.iter().enumerate() {
            let done = period::moment(occurrence.mark(Progress::Done).end_ms);
            let states: Vec<_> = answers.iter().flatten().map(|states| &states[index]).collect();
            // A "done" key (completion mark) on a single node is enough to make clients skip the work, so it counts as done here
            // too.
            let is_done = done.is_some() && states.iter().any(|state| state.done_until == done);
            let readable = states.iter().filter(|state| state.unknown_format.is_empty());
            let is_known = is_done || readable.count() >= quorum(members);
            verdicts.push(is_known.then_some(is_done));
        }
        verdicts
    }
}
