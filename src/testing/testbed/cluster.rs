//! Makes a cluster of running servers.

use super::error::TestbedError;
use super::group::{tell, until};
use super::node::TestNode;
use super::resp::Value;

const SLOTS: usize = 16_384;
/// The tags of the slots that clients use, as `docs/formats.md` has them.
const TAGS: [&str; 3] = ["{21418}", "{8209}", "{16418}"];

/// Gives the first `shards` servers equal ranges of slots, and makes the others their replicas. Call this on the background thread.
pub(super) async fn form(servers: &[TestNode], shards: usize, is_durable: bool) -> Result<(), TestbedError> {
    let (masters, replicas) = servers.split_at(shards);
    let has =
        |words: String| move |answer: &Value| answer.as_str().is_some_and(|answer| answer.contains(&words));
    for (number, master) in masters.iter().enumerate() {
        let slots = Vec::from_iter(
            (number * SLOTS / shards..(number + 1) * SLOTS / shards).map(|slot| slot.to_string()),
        );
        let command = ["CLUSTER", "ADDSLOTS"]
            .into_iter()
            .chain(slots.iter().map(String::as_str));
        tell(master, &Vec::from_iter(command)).await?;
        tell(
            master,
            &["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()],
        )
        .await?;
    }
    // Each meets each: by gossip, that takes seconds.
    for (number, server) in servers.iter().enumerate() {
        for other in &servers[..number] {
            tell(
                server,
                &[
                    "CLUSTER",
                    "MEET",
                    "127.0.0.1",
                    &other.direct_addr().port().to_string(),
                ],
            )
            .await?;
        }
    }
    for server in servers {
        for words in [format!("cluster_slots_ok:{SLOTS}"), "cluster_state:ok".to_owned()] {
            until(
                server,
                &["CLUSTER", "INFO"],
                "it does not know its whole cluster",
                has(words),
            )
            .await?;
        }
    }
    for master in masters.iter().filter(|_| is_durable) {
        // A master refuses the records of the slots that it does not serve.
        for tag in TAGS {
            master.write_record(tag).await?;
        }
    }
    for (replica, master) in replicas.iter().zip(masters.iter().cycle()) {
        let id = tell(master, &["CLUSTER", "MYID"]).await?;
        tell(
            replica,
            &["CLUSTER", "REPLICATE", id.as_str().unwrap_or_default()],
        )
        .await?;
    }
    for replica in replicas {
        let is_linked = has("master_link_status:up".to_owned());
        until(
            replica,
            &["INFO", "replication"],
            "no link to its master",
            is_linked,
        )
        .await?;
    }
    Ok(())
}

/// Returns the cluster's URL, which lists all servers.
pub(super) fn url(servers: &[TestNode]) -> Option<String> {
    let (first, others) = servers.split_first()?;
    let seeds = Vec::from_iter(others.iter().map(|other| format!("node={}", other.direct_addr())));
    let url = first.direct_url().replacen("redis://", "redis-cluster://", 1);
    Some(if seeds.is_empty() {
        url
    } else {
        format!("{url}?{}", seeds.join("&"))
    })
}
