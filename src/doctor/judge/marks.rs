//! Tells when `quorlock members copy-marks` is due.

use super::facts::SetFacts;
use crate::redis::connection::probe::finding::{Finding, counted};

pub(super) fn judge(facts: &SetFacts) -> impl Iterator<Item = Finding> {
    facts.missing_marks.iter().map(|(node, count)| {
        let seen = format!(
            "lacks at least {} that other nodes have; a done job runs again once no node has its mark",
            counted(*count as u64, "completion mark")
        );
        let advice = "run `quorlock members copy-marks` before you replace or empty another node";
        Finding {
            // A node also misses marks during an ordinary restart, which must not fail `--strict`.
            is_optional: true,
            ..Finding::warning("marks_missing", seen, advice).on(node)
        }
    })
}
