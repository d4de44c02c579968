//! The last release and today's tool share a lock whose TTL exceeds the guard window.

use super::{both_ways, end};
use crate::support::Running;

#[tokio::test]
#[ignore = "make compat"]
async fn releases_share_a_lock_with_a_long_ttl() {
    both_ways(3, async |one, other, _| {
        let mut holder = Running::start(one.command("hold --ttl 10m --note first job"));
        let token = holder.line().await;
        let token = serde_json::from_str::<serde_json::Value>(&token).unwrap()["fencing_token"].as_u64();
        other.ends("run --ttl 10m --wait 1s job -- true", 75).await;
        let shown = other.json("show job").await;
        assert_eq!(shown["note"], "first", "{shown}");
        assert!(shown["remaining_ms"].as_u64().unwrap() > 60_000, "{shown}");

        // The waiter must not sleep until the long keys expire.
        let mut waiter = Running::start(other.command("--json run --ttl 10m --wait forever job -- true"));
        waiter.event("waiting").await;
        end(holder).await;
        assert!(waiter.event("acquired").await["fencing_token"].as_u64() > token);
        end(waiter).await;
    })
    .await;
}
