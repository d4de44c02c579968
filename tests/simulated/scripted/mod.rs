//! Tests of the protocol against simulated nodes, on tokio's paused clock: each test decides when every answer comes, and
//! compares moments exactly.

mod announcing;
mod attempts;
mod breaking;
mod cancelling;
mod certifying;
mod changing;
mod cleaning;
mod contention;
mod crowd;
mod healing;
mod jumps;
mod leading;
mod leftovers;
mod lock_script;
mod logging;
mod memories;
mod metrics;
mod nodes;
mod own_leftovers;
mod queueing;
mod renewing;
mod scopes;
mod several;
mod splits;
mod traces;
mod ttls;
mod turns;
mod worlds;
