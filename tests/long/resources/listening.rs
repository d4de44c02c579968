//! Clients that wait: their connections for announcements.

use futures_util::future::join_all;
use tokio::task::JoinSet;

use crate::resources::measure::Usage;
use crate::resources::{nothing_is_left, testbed};
use common::{connect, eventually, inboxes};

const NODES: usize = 5;
/// Enough for their memory to stand out.
const CLIENTS: usize = 16;
/// Most memory of a client in bytes, for all nodes. Two thirds of it are measured, to within a few percent.
const MOST_EACH: u64 = 1 << 20;

pub(crate) async fn listen() {
    let testbed = testbed(NODES).await;
    let before = Usage::now(&testbed).await;
    let holder = connect(&testbed).await;
    let lease = holder.lock("job").acquire().await.unwrap();
    let clients = join_all((0..CLIENTS).map(|_| connect(&testbed))).await;
    for client in &clients {
        client.lock("job").try_acquire().await.unwrap_err();
    }
    let connected = Usage::now(&testbed).await;
    println!("before     {before}\nconnected  {connected}: {CLIENTS} clients");

    let mut waiting = JoinSet::new();
    for client in &clients {
        waiting.spawn(client.lock("job").forever().acquire());
    }
    for node in testbed.nodes() {
        eventually("all have subscribed", async || {
            inboxes(node).await.len() >= CLIENTS
        })
        .await;
    }
    let listening = Usage::now(&testbed).await;
    let each = listening.each(&connected, CLIENTS);
    println!("listening  {listening}: {each} bytes each, for {NODES} nodes");
    assert!(waiting.try_join_next().is_none(), "a waiter got the held lock");

    waiting.shutdown().await;
    drop((lease, holder, clients));
    nothing_is_left(&testbed, &before).await;
    assert!(each <= MOST_EACH, "a client takes {each} bytes");
}
