//! Memory use: announced lengths allocate nothing, and what is sent is bounded by time. Each test runs in its own process.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use quorlock::node::{Fault, NodeState};
use quorlock::testbed::Testbed;

use crate::bad_replies::targets::forgery::ForgedReply;
use crate::bad_replies::targets::lying_proxy::{Forge, LyingProxy};
use common::{eventually, unguarded};

const CHILD: &str = "QUORLOCK_HOSTILE_CHILD";
/// Far less than the announced lengths, and more than a test needs anyway.
const MOST: u64 = 64 << 20;
/// The peaks of resident and of virtual memory. Only the latter shows an allocation that is never written to.
const PEAKS: [&str; 2] = ["VmHWM:", "VmPeak:"];
const DEEP: usize = 100_000;

/// Runs the current test again for each kind of lie, in a process that is then told that lie.
async fn in_children(kinds: &[&str]) {
    if let Ok(kind) = env::var(CHILD) {
        return hear(&kind).await;
    }
    for kind in kinds {
        let mut child = Command::new(env::current_exe().unwrap());
        // glibc would reserve 64 MiB of virtual memory for each new thread's arena.
        child.env("MALLOC_ARENA_MAX", "1");
        crate::own_process::rerun(child.env(CHILD, kind));
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn announced_gigabyte_is_not_allocated() {
    in_children(&["$", "*", "%", "~", "=", "|"]).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn replies_nested_deeply_do_not_overflow_the_stack() {
    in_children(&["deep"]).await;
}

/// One of three nodes lies to this process.
async fn hear(kind: &str) {
    let said: Arc<[u8]> = match kind {
        "deep" => "*1\r\n".repeat(DEEP).into_bytes().into(),
        _ => format!("{kind}1000000000\r\n").into_bytes().into(),
    };
    let testbed = Testbed::start(3).await.unwrap();
    let mut urls = testbed.urls();
    let mut truths = 12;
    let forge_reply: Forge = Box::new(move |truth| {
        truths -= i32::from(truths > 0);
        match truths {
            0 => ForgedReply::says(said.to_vec()),
            _ => ForgedReply::says(truth.write()),
        }
    });
    let lying_proxy = LyingProxy::start(testbed.nodes()[0].direct_addr(), forge_reply).await;
    urls[0] = lying_proxy.url();
    // The first lie may arrive while the client connects.
    let before = PEAKS.map(peak);
    let redlock = unguarded(urls).connect().await.unwrap();
    for round in 0..10 {
        let lock = redlock.lock(format!("r{round}")).ttl(Duration::from_secs(120));
        let lease = lock.acquire().await.unwrap();
        lease.extend().await.unwrap();
        let _ = lease.release().await;
    }
    // The other two nodes are a quorum, so no call has waited for the liar.
    eventually("the client has rejected the lie", async || {
        matches!(redlock.nodes()[0].state, NodeState::Down(Fault::Protocol { .. }))
    })
    .await;
    for (field, before) in PEAKS.into_iter().zip(before) {
        let grown = peak(field).saturating_sub(before);
        assert!(grown < MOST, "{field} grown by {grown} bytes after {kind:?}");
    }
}

/// Returns one of this process's [`PEAKS`], in bytes.
fn peak(field: &str) -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}
