//! Reads whether occurrences of scheduled work are done, without a lease and without a scan.

use std::sync::Arc;

use futures_util::future::join_all;

use super::inspector::Inspector;
use crate::protocol::quorum::quorum;
use crate::schedule::occurrence::{Occurrence, Progress};
use crate::schedule::period;

impl Inspector {
    /// Returns for each occurrence whether it is done. `None` if no node says so, and too few could be read to deny it.
    pub(crate) async fn are_done(&self, key: &str, occurrences: &[Occurrence]) -> Vec<Option<bool>> {
        // An occurrence's mark is stored like the period's mark of a lock with this longer key, so an inspection reads it (L6).
        let keys: Arc<[Arc<str>]> = occurrences
            .iter()
            .map(|occurrence| format!("{key}{}", occurrence.key.infix).into())
            .collect();
        let members = self.nodes.members().len();
        let answers = join_all((0..members).map(|node| self.read(node, keys.clone()))).await;
        let mut verdicts = Vec::new();
        for (index, occurrence) in occurrences.iter().enumerate() {
            let done = period::moment(occurrence.mark(Progress::Done).end_ms);
            let states = Vec::from_iter(answers.iter().flatten().map(|states| &states[index]));
            // One node's mark is enough to skip a run.
            let is_done = done.is_some() && states.iter().any(|state| state.done_until == done);
            let readable = states.iter().filter(|state| state.unknown_format.is_empty());
            verdicts.push((is_done || readable.count() >= quorum(members)).then_some(is_done));
        }
        verdicts
    }
}
