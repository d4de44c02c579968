//! A model of a node for simulations: the mock's server, and its part in a change of the set.
#![allow(dead_code)]

pub(crate) mod change;

pub(crate) use quorlock::mock::server::{Keyspace, Resp, Runner, Snapshot, Trouble, run};
