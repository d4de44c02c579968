//! The interface between the lock algorithm and its nodes: requests, replies and faults. It knows nothing of Redis or of leases.
//!
//! [`crate::Redlock::connect`] uses Redis and Valkey masters as nodes. A simulation implements the trait `Node` itself.

// | file | job |
// |---|---|
// | `interface.rs`, `admin.rs` | the traits `Node` and, for operators' commands, `Admin` |
// | `maintenance.rs` | the library's way to `Admin`, which honours overrides of deprecated methods |
// | `request.rs`, `operation.rs`, `owner.rs` | lock requests, their replies, and the owner token in each |
// | `queue.rs` | what requests, replies and wake-ups say about a lock's waiters |
// | `outstanding.rs`, `broadcast.rs`, `validate.rs` | the path of every request: the caller's end, the nodes' end, and the check of replies |
// | `keys/` | the table of the keys that may exist |
// | `announcement.rs`, `news.rs` | pub/sub messages about releases and waiters; their names in version 0.1 |
// | `inspection.rs`, `client.rs`, `agreement.rs` | what inspections and changes of the node set read |
// | `nodes.rs`, `set.rs` | the nodes of one view; the current view of a client |
// | `health.rs` | the snapshot that every wait for nodes checks |
// | `votes.rs` | all nodes' answers to one request |
#![cfg_attr(not(feature = "simulation"), allow(unreachable_pub))]

pub(crate) mod admin;
pub(crate) mod agreement;
pub(crate) mod announcement;
mod broadcast;
mod client;
pub(crate) mod health;
pub(crate) mod inspection;
pub(crate) mod interface;
pub(crate) mod keys;
mod maintenance;
mod news;
mod nodes;
mod operation;
mod outstanding;
pub(crate) mod owner;
mod queue;
pub(crate) mod request;
pub(crate) mod set;
mod validate;
pub(crate) mod votes;

#[doc(hidden)]
pub use crate::protocol::node::fault::guard_advice;
pub use crate::protocol::node::fault::{Fault, ListConflict, Unfit};
pub use crate::protocol::node::machine::NodeState;
pub(crate) use admin::Admin;
pub(crate) use agreement::{Agreement, Export, StoredMark, Swap};
pub(crate) use announcement::{
    Announcement, ControlMessage, LONGEST_SLOT, Place, ReleaseKind, ReleaseNotice, ReleaseSink, Sender,
    StatusEvent, StatusNotice, Successor, Turn, WaitNotice, WaiterId,
};
pub(crate) use broadcast::{Broadcast, Encoded, Responder};
pub(crate) use client::LocalClient;
pub use client::{ClientId, ClientInfo, Holder};
pub(crate) use inspection::MarkPage;
pub use inspection::{Counter, GroupEntry, KeyPage, KeyState, KeyValue, MarkState};
pub(crate) use nodes::{Nodes, begin_in_one_call, in_one_call, listen_to_all};
pub(crate) use operation::Operation;
pub(crate) use outstanding::{DetachedCalls, Outstanding};
pub use owner::OwnerToken;
pub(crate) use queue::{Entry, InboxState, LONGEST_TURN, QueueChange, QueuePlace, WakeUp};
pub use request::Reply;
pub(crate) use request::{Answer, Detail, SetMark, time_left};
pub(crate) use set::{Connector, NodeSet};

// Programs written for version 0.1 import these names from here. New programs import them from `simulation`.
#[doc(hidden)]
#[allow(deprecated)]
pub use {
    announcement::{Listener, Listening},
    interface::Node,
    news::News,
    request::{Action, Fencing, Request},
};
