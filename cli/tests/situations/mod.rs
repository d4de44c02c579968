//! Hosts start a job on a free lock, while nodes are distant, down, hung, or keep a stale key. In `outages`, all nodes fail for a moment.

mod answers;
#[cfg(feature = "tls")]
mod outages;
mod regressions;
mod settings;
mod situation;
mod split_votes;
mod stage;
