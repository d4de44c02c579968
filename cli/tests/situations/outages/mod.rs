//! One job meets a short outage of all nodes. If the same servers return with their data, the outage may only delay the job.
//!
//! The outage begins when the job opens its first connection, joins the queue, or sends its phase's request.
//! The job runs with the restart guard, so after a restart of a quorum its wait must also outlast the guard.
//!
//! `examples.rs` shows how a test plays one situation.

mod caller;
mod examples;
mod network;
mod promise;
mod proxy;
mod regressions;
mod requests;
mod selection;
mod servers;
mod situation;
mod stage;
mod switch;
mod threads;
mod tls;
