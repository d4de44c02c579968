//! Reads and formats the state of nodes, locks and elections, for the operators' subcommands.
//!
//! | file | job |
//! |---|---|
//! | `surveyor.rs` | cached snapshots of nodes and locks, for `top` and `exporter` |
//! | `listing.rs` | lists and counts all locks for a snapshot |
//! | `node_states.rs` | each node's health, and whether a quorum is available |
//! | `findings.rs` | groups the findings of `doctor` by their nodes |
//! | `lock_text.rs` | an inspected lock as text |
//! | `dead_holders.rs` | finds the holders that may have died and left long keys |
//! | `marks.rs` | the completion marks of a lock's scheduled jobs |
//! | `periods.rs` | whether a lock's job is done for the current day, week, month and year |
//! | `jobs.rs` | what has become of a scheduled job, by its record and its marks |
//! | `job_text.rs` | a scheduled job as text |
//! | `election.rs` | follows and describes a leader election |
//! | `breaking.rs` | forcibly releases another client's lock, for `break` and `top` |

pub(crate) mod breaking;
pub(crate) mod dead_holders;
pub(crate) mod election;
pub(crate) mod findings;
pub(crate) mod job_text;
pub(crate) mod jobs;
pub(crate) mod listing;
pub(crate) mod lock_text;
pub(crate) mod marks;
pub(crate) mod node_states;
pub(crate) mod periods;
pub(crate) mod surveyor;
