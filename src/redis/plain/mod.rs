//! Acquires without a script: `SET NX PX` for each lock, and a few commands for the whole batch that count and check (A10).
//!
//! This directory only recognises a flawless grant. The lock script decides every other case, so no rule for a refusal exists twice.
//!
//! | file | job |
//! |---|---|
//! | `suitable.rs` | which acquires may go without the script |
//! | `commands.rs` | encodes a batch |
//! | `replies.rs` | judges the replies |
//! | `evictions.rs` | the check for evictions, which also follows a script call |

mod commands;
pub(crate) mod evictions;
mod replies;
mod suitable;

pub(crate) use commands::{command_count, encode};
pub(crate) use replies::{PlainResult, judge, may_have_evicted};
pub(crate) use suitable::is_suitable;
