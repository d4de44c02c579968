//! Aged nodes, on which one tool has merged the other's registrations and appended to its backups.

use super::{Tool, both_ways};
use crate::ageing::remains::{self, WEEK_MS};
use crate::support::{AWAIT_ALL_NODES, on_all};

#[tokio::test]
#[ignore = "make compat"]
async fn each_copy_is_found() {
    both_ways(3, async |one, other, testbed| {
        on_all(testbed, &["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]).await;
        for node in testbed.nodes() {
            remains::events(node, "job", 15_000, WEEK_MS).await;
            remains::events(node, "expired", 1_000, -1).await;
        }
        // Each attempt adds a line for the same mark.
        one.ends("run --once-for=done --attempts=3 job -- false", 1).await;
        one.ends("run --once-for=done --attempts=3 job -- true", 0).await;
        one.ends("run --once-for=failed --attempts=1 job -- false", 1)
            .await;
        for node in testbed.nodes() {
            remains::evict_marks(node).await;
        }
        other
            .ends("run --once-for=done --attempts=3 job -- false", 0)
            .await;
        other
            .ends("run --once-for=failed --attempts=1 job -- true", 75)
            .await;
        other.ends("run --once-for=event-7 job -- false", 0).await;
        other.ends("run --once-for=event-7 expired -- false", 1).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn a_merged_registration_still_conflicts() {
    both_ways(3, async |one, other, testbed| {
        let first = format!("run {AWAIT_ALL_NODES} first -- true");
        other.ends(&first, 0).await;
        remains::keep_registrations(testbed.nodes()).await;
        for node in testbed.nodes() {
            remains::ended_clients(node, 1_000).await;
        }
        one.ends("acquire --ttl=10m --guard-window=10m second", 0).await;
        other.ends("run job -- true", 0).await;
        let with_one_node = Tool::new(&other.path, &other.urls[..1]);
        with_one_node.ends("run --no-wait job -- true", 78).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn copied_marks_count() {
    both_ways(3, async |one, other, testbed| {
        let source = &testbed.nodes()[0];
        remains::events(source, "job", 1, WEEK_MS).await;
        one.ends("members copy-marks", 0).await;
        remains::evict_marks(source).await;
        other.ends("run --once-for=event-1 job -- false", 0).await;
    })
    .await;
}
