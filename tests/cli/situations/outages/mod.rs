//! One job meets a short outage of all nodes. If the same servers return with their data, the outage may only delay the job.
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
