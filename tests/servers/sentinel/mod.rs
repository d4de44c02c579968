//! A Sentinel group as a node (G), on real sentinels. `behaviour` has a group among its worlds, and `tls.rs` one with TLS.

mod fail_overs;
mod passwords;
mod urls;

use std::time::Duration;

use common::{PATIENCE, eventually};
use quorlock::node::{Fault, NodeState};
use quorlock::{Redlock, RedlockBuilder};

/// A short guard window. The heartbeat period is then a second.
const WINDOW: Duration = Duration::from_secs(6);

fn builder(url: &str) -> RedlockBuilder {
    let builder = common::builder().urls([url]).connect_timeout(PATIENCE);
    builder.ttl(WINDOW).guard_window(WINDOW)
}

/// Waits until the client finds its only node down, for a reason with these words.
async fn is_down(redlock: &Redlock, words: &str) {
    eventually(words, async || {
        matches!(&redlock.nodes()[0].state, NodeState::Down(Fault::Disconnected { reason }) if reason.contains(words))
    })
    .await;
}
