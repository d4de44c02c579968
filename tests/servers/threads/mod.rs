//! Calls of one client that race on real threads. The simulator has only one thread.

mod multi_locks;
mod races;
mod scopes;
