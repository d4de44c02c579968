//! The hash slots that are the nodes of a set on a cluster (G4).

/// The middle of each third of the range. A rebalance takes slots from the beginning of a shard's range, so these stay apart.
/// Each has the smallest number whose hash is that slot as its tag.
pub(crate) const SLOTS: [Slot; 3] = [
    Slot {
        number: 2_730,
        tag: "{21418}",
    },
    Slot {
        number: 8_192,
        tag: "{8209}",
    },
    Slot {
        number: 13_653,
        tag: "{16418}",
    },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    pub(crate) number: u16,
    /// Keys have it behind their prefix. With its braces.
    pub(crate) tag: &'static str,
}
