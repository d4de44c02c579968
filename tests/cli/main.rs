//! The command-line tool, with real servers.
#![cfg(feature = "cli")]
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod bench;
mod changing;
mod config;
mod detached;
mod doctor;
mod exporter;
mod first_lock;
mod holders;
mod interrupts;
mod leading;
mod losing;
mod manual;
mod nodes;
mod occurrences;
mod options;
mod overlapping;
mod periods;
mod recipes;
mod released;
mod running;
mod schema;
mod settings;
mod signals;
mod silent;
mod status;
mod support;
mod suspending;
mod terminal;
mod testbeds;
mod top;
mod typed;
mod window;

use quorlock::testbed::Testbed;

async fn testbed() -> Testbed {
    Testbed::start(3).await.unwrap()
}

async fn secured(nodes: usize, password: &str) -> Testbed {
    let testbed = Testbed::builder().nodes(nodes).password(password);
    testbed.start().await.unwrap()
}
