//! All Lua, and the encoding of its arguments and replies. Each script documents its keys and arguments in its first lines.
//!
//! `short.lua`, `group.lua`, `marks.lua` and `lock.lua` are one script.
//! `lock.rs` encodes its requests, `answer.rs` decodes its answers, and
//! `announcement.rs` is what it publishes. `exchange.rs` offers all that to nodes in memory. `client_info.rs` encodes a client's
//! description. `marks.rs` chooses a mark's backup. `script.rs` prepares the scripts that each client runs.
//! `docs/design/README.md` says what a change to a script may touch.

pub(crate) mod announcement;
pub(crate) mod answer;
pub(crate) mod client_info;
#[cfg(feature = "simulation")]
pub mod exchange;
pub(crate) mod lock;
pub(crate) mod marks;
mod script;

pub(crate) use script::Script;

/// Acquires, renews and releases locks.
pub(crate) const LOCK: &str = concat!(
    include_str!("short.lua"),
    include_str!("group.lua"),
    include_str!("marks.lua"),
    include_str!("lock.lua")
);
/// Creates or replaces a node's record (M1).
pub(crate) static RECORD: Script = Script::new(|| include_str!("record.lua").into());
/// Registers a list of nodes (M4).
pub(crate) static VIEWS: Script = Script::new(|| include_str!("views.lua").into());
/// Lets registrations end earlier (M4).
pub(crate) const SHORTEN: &str = include_str!("shorten.lua");
/// Compares and sets the set record (M8).
pub(crate) const SWAP: &str = include_str!("swap.lua");
/// Reads the registered lists of nodes.
pub(crate) const LISTS: &str = include_str!("lists.lua");
/// Reads locks without taking them (H4).
pub(crate) const INSPECT: &str = concat!(include_str!("marks.lua"), include_str!("inspect.lua"));
/// Lists a lock's marks (L7).
pub(crate) const LIST_MARKS: &str = concat!(include_str!("marks.lua"), include_str!("list_marks.lua"));
/// Deletes a mark (L7).
pub(crate) const DELETE_MARK: &str = concat!(include_str!("marks.lua"), include_str!("delete_mark.lua"));
/// A node's part in a change of the set (N).
pub(crate) const CHANGE: &str = concat!(include_str!("marks.lua"), include_str!("change.lua"));
