//! Simulated nodes: `scripted_node` replies as a test prescribes, and `server` runs the real lock script behind the latency of `line`.

mod line;
mod scripted_node;
mod server;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use quorlock::simulation::{Fault, Node, Reply};
use quorlock::{Occurrence, Period, Redlock, RedlockBuilder};

use crate::scripted::runs::ensure_seeded;

pub(crate) use line::{FaultyLine, Line};
pub(crate) use scripted_node::{Plan, ScriptedNode, at_once, scripted_nodes, yes};
pub(crate) use server::Server;

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns the current day by the servers' clocks. This machine's clock is so far ahead that its day would be refused (L9).
pub(crate) fn today() -> Occurrence {
    let now = UNIX_EPOCH + Duration::from_micros(server::micros().unsigned_abs());
    Period::containing(now, ms(86_400_000)).unwrap().into()
}

pub(crate) type Answer = Result<Reply, Fault>;

/// Returns a builder whose owner tokens come from the seeded `fastrand`. The tokens decide split votes, so they must be reproducible.
pub(crate) fn seeded() -> RedlockBuilder {
    ensure_seeded();
    Redlock::builder().simulated_owner_tokens(crate::node_model::owner_token)
}

pub(crate) fn redlock<N: Reachable>(nodes: &[Arc<N>], builder: RedlockBuilder) -> Redlock {
    ensure_seeded();
    let nodes = nodes.iter().map(|node| node.clone().reach());
    builder.custom_nodes(nodes.collect()).unwrap()
}

/// A simulated node to which clients can connect.
pub(crate) trait Reachable {
    /// Returns one client's connection to the node.
    fn reach(self: Arc<Self>) -> Arc<dyn Node>;
}

impl<N: Node> Reachable for N {
    fn reach(self: Arc<Self>) -> Arc<dyn Node> {
        self
    }
}
