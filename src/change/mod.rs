//! Changes the set of nodes while locks are held.
//!
//! A change *begins* with a joint view, under which each lock needs a quorum of the old nodes and one of the new. Holders copy their
//! keys with their next renewal. Once all earlier leases have ended, the change *finishes*. Until then it can be undone.
//! [Operating](crate::docs::operating::changing) has recipes; `docs/design/changes.md` in the repository
//! says why this is sound.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorlock::{NodeConfig, Redlock};
//!
//! let mut proposer = Redlock::builder()
//!     .urls(["redis://a", "redis://b", "redis://c"])
//!     .spare_node(NodeConfig::from_url("redis://d")?)
//!     .proposer()?;
//! let plan = proposer.plan(["a:6379", "b:6379", "d:6379"]).await?;
//! println!("takes about {:?}", plan.guard_wait.max(plan.leftover_wait) + plan.lease_wait);
//! proposer.carry_out(&plan).await?;
//! # Ok(()) }
//! ```

mod acceptors;
mod ballot;
mod error;
mod plan;
mod prefixes;
mod proposer;
mod survey;
mod transfer;
mod way_out;

pub use crate::protocol::set::agreed_view::AgreedView;
pub(crate) use acceptors::{Acceptors, Times};
pub use error::ChangeError;
pub use plan::Plan;
pub use proposer::{Proposer, Step};
pub use survey::{Survey, SurveyedNode};
pub use way_out::WayOut;
