//! Configures running servers as a Redis Cluster.

use std::ops::Range;

use super::error::TestbedError;
use super::group::{execute, wait_until, wait_until_replicating};
use super::node::TestNode;

const HASH_SLOTS: usize = 16_384;
/// The hash tags of the three hash slots that act as the voting nodes in a Redis Cluster by default. See `docs/design/encodings.md`.
const TAGS: [&str; 3] = ["{21418}", "{8209}", "{16418}"];

/// Assigns equal ranges of hash slots to the first `shards` servers, makes the others their replicas, and
/// waits until the cluster is ready. Call this on the background thread.
pub(super) async fn form(
    servers: &[TestNode],
    shards: usize,
    key_prefixes: &[String],
) -> Result<(), TestbedError> {
    let (masters, replicas) = servers.split_at(shards);
    for (number, master) in masters.iter().enumerate() {
        assign(
            master,
            number * HASH_SLOTS / shards..(number + 1) * HASH_SLOTS / shards,
        )
        .await?;
        execute(
            master,
            &["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()],
        )
        .await?;
    }
    // Introduce every pair of servers explicitly, because discovery by gossip would take seconds.
    for (number, server) in servers.iter().enumerate() {
        limit_links(server).await?;
        for other in &servers[..number] {
            execute(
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
        for expected in [
            format!("cluster_slots_ok:{HASH_SLOTS}"),
            "cluster_state:ok".to_owned(),
        ] {
            wait_until(
                server,
                &["CLUSTER", "INFO"],
                "the server has not discovered the whole cluster",
                |info| info.contains_text(&expected),
            )
            .await?;
        }
    }
    for prefix in key_prefixes {
        // Write each slot's incarnation record in advance, so that clients grant locks at once instead of assuming data loss.
        // Send every record to every master: a master rejects keys of slots that it does not serve, so each ends up on the right
        // one.
        for master in masters {
            for tag in TAGS {
                master.write_incarnation_record(&format!("{prefix}{tag}")).await?;
            }
        }
    }
    for (replica, master) in replicas.iter().zip(masters.iter().cycle()) {
        let id = execute(master, &["CLUSTER", "MYID"]).await?;
        execute(
            replica,
            &["CLUSTER", "REPLICATE", id.as_str().unwrap_or_default()],
        )
        .await?;
    }
    for replica in replicas {
        wait_until_replicating(replica).await?;
    }
    Ok(())
}

/// Limits the buffers of the cluster bus as `doctor` advises, unless the caller has chosen a limit. Redis 6.2 lacks the setting, and
/// would not start with it.
async fn limit_links(server: &TestNode) -> Result<(), TestbedError> {
    const SETTING: &str = "cluster-link-sendbuf-limit";
    let reply = server.command(&["CONFIG", "GET", SETTING]).await?;
    if let Some([_, limit]) = reply.as_array()
        && limit.as_str() == Some("0")
    {
        execute(server, &["CONFIG", "SET", SETTING, "4mb"]).await?;
    }
    Ok(())
}

async fn assign(master: &TestNode, slots: Range<usize>) -> Result<(), TestbedError> {
    let (first, last) = (slots.start.to_string(), slots.end.saturating_sub(1).to_string());
    let reply = master
        .command(&["CLUSTER", "ADDSLOTSRANGE", &first, &last])
        .await?;
    if reply.is_error() {
        // Redis 6.2 has no command for a range.
        let slots: Vec<String> = slots.map(|slot| slot.to_string()).collect();
        let mut command = vec!["CLUSTER", "ADDSLOTS"];
        command.extend(slots.iter().map(String::as_str));
        execute(master, &command).await?;
    }
    Ok(())
}

/// Returns the cluster's URL, which lists all servers.
pub(super) fn url(servers: &[TestNode]) -> Option<String> {
    let (first, others) = servers.split_first()?;
    let seeds: Vec<String> = others
        .iter()
        .map(|other| format!("node={}", other.direct_addr()))
        .collect();
    let url = first.direct_url().replacen("redis://", "redis-cluster://", 1);
    Some(if seeds.is_empty() {
        url
    } else {
        format!("{url}?{}", seeds.join("&"))
    })
}
