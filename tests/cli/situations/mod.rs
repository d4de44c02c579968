//! Hosts start a job on a free lock, while nodes are distant, down, hung, or keep a stale key.

mod answers;
mod regressions;
mod situation;
mod split_votes;
mod stage;
