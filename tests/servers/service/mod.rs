//! The client inside an ordinary service: blocking handlers, shutdowns, and the log.

mod blocked;
mod blocked_reports;
mod calls;
mod credentials;
mod early_writes;
#[cfg(unix)]
mod forks;
mod known_peers;
mod logs;
mod max_stall;
mod minority;
mod restarts;
mod shutdown;
mod successor;
mod thread_locals;
mod work;
