//! What all users' reads share: they wait for admission (O1), and outlast a freeze of this process (H9).
//!
//! After a freeze, timeouts have passed, replies are old, the heartbeat has expired, and the servers may have closed the connections.
//! None of that is an outage, and a read is safe to repeat.

use std::pin::pin;
use std::time::Duration;

use tokio::time::Instant;

use crate::node::{Fault, NodeState};
use crate::request::admission::{Demand, Lane, Shed};
use crate::request::context::Context;
use crate::request::health::{self, Health};
use crate::request::{NodeHealth, Nodes};
use crate::sys::timer::timeout;

/// How often a pending read looks at the clock.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A longer time between two looks at the clock is a freeze. A shorter one leaves a read most of its timeout.
const SHORTEST_FREEZE: Duration = Duration::from_millis(500);
/// Enough for a closed connection, an expired heartbeat and a late request in a row. The limit lets a read end in a process that
/// keeps freezing, and on a server that keeps closing connections.
pub(super) const MAX_REPETITIONS: usize = 3;

/// Awaits `work`. Returns `None` as soon as the process turns out to have been frozen or suspended meanwhile.
pub(super) async fn unless_frozen<W: Future>(context: &Context, work: W) -> Option<W::Output> {
    let mut work = pin!(work);
    loop {
        let before = context.clock.now();
        let output = timeout(&context.runtime, CLOCK_CHECK_INTERVAL, &mut work).await;
        if context.clock.now().since(before) > SHORTEST_FREEZE {
            return None;
        }
        if output.is_some() {
            return output;
        }
    }
}

/// Awaits `read`, and starts it anew after a freeze.
pub(super) async fn across_freezes<R: Future>(context: &Context, read: impl Fn() -> R) -> R::Output {
    for _ in 0..MAX_REPETITIONS {
        // Boxed, because these calls nest, and each layer would multiply the size of the future.
        if let Some(output) = unless_frozen(context, Box::pin(read())).await {
            return output;
        }
    }
    Box::pin(read()).await
}

/// Reads from one node within `limit`. Repeats the read after a freeze, and once the node has recovered from a brief fault.
pub(super) async fn from_node<T, R>(
    context: &Context,
    nodes: &Nodes,
    node: usize,
    limit: Duration,
    read: impl Fn() -> R,
) -> Result<T, Fault>
where
    R: Future<Output = Result<T, Fault>>,
{
    across_freezes(context, || async {
        let started = Instant::now();
        let time_left = || limit.saturating_sub(started.elapsed());
        let mut repetitions = 0;
        loop {
            let fault = match timeout(&context.runtime, time_left(), read()).await {
                Some(Ok(value)) => return Ok(value),
                Some(Err(fault)) => fault,
                None => return Err(Fault::Timeout { after: limit }),
            };
            if repetitions == MAX_REPETITIONS || !recovers(context, nodes, node, &fault, time_left()).await {
                return Err(fault);
            }
            repetitions += 1;
        }
    })
    .await
}

/// Returns whether the node gets over `fault` within `limit`. Waits only while the node is recovering.
async fn recovers(context: &Context, nodes: &Nodes, node: usize, fault: &Fault, limit: Duration) -> bool {
    let has_recovered: fn(&NodeHealth) -> bool = match fault {
        Fault::Unregistered | Fault::TooLate => |health| health.is_up() && !health.is_recovering,
        _ if fault.is_connection_closed() => NodeHealth::is_up,
        _ => return false,
    };
    let is_settled = |health: &Health| {
        let health = &health.nodes[node];
        // A node in its first connection attempt may be dead, and the client has already waited for a quorum.
        has_recovered(health) || !health.is_recovering || health.state == NodeState::Connecting
    };
    let health = health::wait_until(&context.runtime, &context.set, nodes, limit, is_settled).await;
    health.can_recover() && has_recovered(&health.nodes[node])
}

/// Waits for the admission of a user's read, for as long as the read itself may take (O4).
pub(super) async fn admit(context: &Context) -> Result<(), Fault> {
    let demand = demand(context, Some(Instant::now() + context.read_timeout));
    context.admission.admit(demand).await.map_err(|shed| match shed {
        Shed::Overload => Fault::Overloaded,
        Shed::Outage => Fault::Timeout {
            after: context.read_timeout,
        },
    })
}

/// Waits for the admission of a read that is never shed.
pub(super) async fn await_admission(context: &Context) {
    let admitted = context.admission.admit(demand(context, None)).await;
    debug_assert!(admitted.is_ok());
}

fn demand(context: &Context, until: Option<Instant>) -> Demand {
    Demand {
        lane: Lane::Reads,
        // The key, and its queue or the node's incarnation.
        requests: 2,
        started: Instant::now(),
        until,
        request_timeout: context.read_timeout,
    }
}
