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
mod second_client;
mod shutdown;
mod thread_locals;
mod work;
