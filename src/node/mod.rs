//! The interface between locks and nodes: requests, replies and faults. It knows nothing of Redis or leases.
//!
//! Entry point: the trait `Node`. [`crate::Redlock::connect`] uses Redis and Valkey masters as nodes; a simulation has its own.
#![cfg_attr(not(feature = "simulation"), allow(unreachable_pub))]

pub(crate) mod agreement;
pub(crate) mod announcement;
mod client;
mod fault;
pub(crate) mod inspection;
mod news;
mod nodes;
mod operation;
pub(crate) mod owner;
pub(crate) mod port;
pub(crate) mod request;
pub(crate) mod set;
pub(crate) mod votes;

pub(crate) use agreement::{Agreement, Export, StoredMark, Swap};
pub(crate) use announcement::{
    Announcement, ControlMessage, LONGEST_SLOT, ReleaseKind, ReleaseNotice, ReleaseSink, Sender, Successor,
    Turn, WaitNotice, WaiterId,
};
pub(crate) use client::LocalClient;
pub use client::{ClientId, ClientInfo, Holder};
pub(crate) use fault::way_out_of_guard;
pub use fault::{Fault, ListConflict, Unfit};
pub(crate) use inspection::MarkPage;
pub use inspection::{Counter, GroupEntry, KeyPage, KeyState, KeyValue, MarkState};
pub(crate) use nodes::{Nodes, begin_in_one_call, in_one_call, listen_to_all};
pub(crate) use operation::Operation;
pub use owner::OwnerToken;
pub use port::NodeState;
pub use request::Reply;
pub(crate) use request::{Answer, GroupDetail, SetMark, time_left};
pub(crate) use set::{Connector, NodeSet};

// Programs of 0.1 find these here. New ones take them from `simulation`.
#[doc(hidden)]
#[allow(deprecated)]
pub use {
    announcement::{Listener, Listening},
    news::News,
    port::Node,
    request::{Action, Fencing, Request},
};
