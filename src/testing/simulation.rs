//! Custom nodes, for simulations: implement [`Node`], and pass the nodes to
//! [`RedlockBuilder::custom_nodes`](crate::RedlockBuilder::custom_nodes).

#[doc(hidden)]
pub use crate::compat::exchange as lock_script;
pub use crate::compat::node::{Connector, Node};
pub use crate::compat::request::{Action, Fencing, Request};
pub use crate::node::admin::Admin;
pub use crate::node::agreement::{Agreement, Export, StoredMark, Swap};
pub use crate::node::announcement::{
    Announcement, Listener, Listening, Place, ReleaseKind, ReleaseNotice, Sender, StatusEvent, StatusNotice,
    Successor, Turn, WaitNotice, WaiterId,
};
pub use crate::node::inspection::MarkPage;
pub use crate::node::{
    ClientId, ClientInfo, Fault, KeyPage, KeyState, ListConflict, NodeState, OwnerToken, Reply, Unfit,
};
pub use crate::protocol::set::incarnation::IncarnationId;
pub use crate::protocol::set::restart_guard::Window;
pub use crate::request::operation::SetMark;
#[doc(hidden)]
pub use crate::sys::host::simulate_host_on_this_thread;

/// The name of [`IncarnationId`] in 0.2.0.
#[deprecated(since = "0.2.1", note = "use IncarnationId")]
pub type MemoryId = IncarnationId;
