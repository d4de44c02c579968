//! Custom nodes, for simulations: implement [`Node`], and pass the nodes to
//! [`RedlockBuilder::custom_nodes`](crate::RedlockBuilder::custom_nodes).

// | file | job |
// |---|---|
// | `node.rs` | the traits `Node` and `Connector`, which users implement |
// | `adapter.rs` | makes a `Node` a voter |
// | `call.rs` | the task that polls one call of a `Node` |
// | `builder.rs` | the builder's methods that take such nodes |
// | `request.rs`, `reply.rs` | translate between operations and outcomes, and a node's `Action` and `Reply` |
// | `lock_script.rs` | lets simulated nodes run the real commands |

pub(crate) mod adapter;
mod builder;
mod call;
#[doc(hidden)]
pub mod lock_script;
mod node;
mod reply;
mod request;

pub use crate::node::admin::Admin;
pub use crate::node::agreement::{Agreement, Export, StoredMark, Swap};
pub use crate::node::announcement::{
    Announcement, Listener, Listening, ReleaseKind, ReleaseNotice, Sender, Turn, WaitNotice, WaiterId,
};
pub use crate::node::inspection::MarkPage;
pub use crate::node::{
    ClientId, ClientInfo, Fault, KeyPage, KeyState, ListConflict, NodeState, OwnerToken, Reply, Unfit,
};
pub use crate::protocol::set::incarnation::IncarnationId;
pub use crate::protocol::set::restart_guard::Window;
#[doc(hidden)]
pub use crate::request::admission::shedding::simulate_small_backlog_on_this_thread;
pub use crate::request::operation::SetMark;
#[doc(hidden)]
pub use crate::sys::host::{Stalls, simulate_host_on_this_thread, simulate_stalls_on_this_thread};
pub use node::{Connector, Node};
#[cfg(feature = "mock")]
pub(super) use reply::outcome_of;
pub use request::{Action, Fencing, Request};
