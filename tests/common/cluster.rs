//! A cluster whose slots tests can move.

use std::collections::BTreeSet;
use std::time::Duration;

use quorlock::fred::util::redis_keyslot;
use quorlock::testbed::{TestNode, Testbed, Value};
use tokio::time::sleep;

use crate::{MOMENT, PATIENCE, eventually, info, tell, unique, within};

/// The slots that are a client's nodes, and their tags.
pub const SLOTS: [(i64, &str); 3] = [(2_730, "{21418}"), (8_192, "{8209}"), (13_653, "{16418}")];

/// The same for two partitions. A search for the tags would block a test's clients, on a busy machine through a whole heartbeat.
const SLOTS_OF_TWO: [[(i64, &str); 3]; 2] = [
    [(1_365, "{2/10736}"), (6_826, "{2/32989}"), (12_288, "{2/69565}")],
    [(4_096, "{2/6965}"), (9_557, "{2/49441}"), (15_018, "{2/11087}")],
];

/// Returns the slots of a partition, as `docs/design/encodings.md` describes them.
pub fn slot_numbers(partition: usize, partitions: usize) -> [i64; 3] {
    [0, 1, 2].map(|third| ((2 * (third * partitions + partition) + 1) * 16_384 / (6 * partitions)) as i64)
}

/// Returns the slots of a partition with their tags. Panics for more than two partitions.
pub fn slots_of(partition: usize, partitions: usize) -> [(i64, &'static str); 3] {
    match partitions {
        1 => SLOTS,
        2 => SLOTS_OF_TWO[partition],
        _ => panic!("no tags are known for {partitions} partitions"),
    }
}

/// Returns the partition of a lock's name.
pub fn partition_of(name: &str, partitions: usize) -> usize {
    usize::from(redis_keyslot(name.as_bytes())) % partitions
}

/// Returns a new name in this partition.
pub fn name_in(partition: usize, partitions: usize) -> String {
    let mut names = std::iter::repeat_with(|| unique("job"));
    names
        .find(|name| partition_of(name, partitions) == partition)
        .unwrap()
}

/// The servers of a cluster.
pub struct Cluster(pub Testbed);

impl Cluster {
    /// Starts a cluster. It finds no master down, however slow the machine is, before [`Cluster::watch`].
    pub async fn start(shards: usize, replicas: usize) -> Cluster {
        let builder = Testbed::builder().nodes(shards + replicas).cluster(shards);
        // A master without slots stays a master.
        let builder = builder.arg("cluster-allow-replica-migration", "no");
        let cluster = Cluster(builder.start().await.unwrap());
        cluster.set_timeout("600000").await;
        cluster
    }

    /// Lets the cluster replace a master that is silent for a second.
    pub async fn watch(&self) {
        self.set_timeout("1000").await;
    }

    async fn set_timeout(&self, millis: &str) {
        for server in self.0.nodes() {
            tell(server, &["CONFIG", "SET", "cluster-node-timeout", millis]).await;
        }
    }

    /// Returns the URL that lists all servers.
    pub fn url(&self) -> String {
        self.0.urls().remove(0)
    }

    /// Returns a URL with this one seed.
    pub fn url_of(&self, server: usize) -> String {
        format!("redis-cluster://{}", self.0.nodes()[server].addr())
    }

    /// Returns the number of the master that serves the slot, as `asked` knows it. `None` if that server does not answer.
    pub async fn owner(&self, slot: i64, asked: usize) -> Option<usize> {
        let ranges = self.0.nodes()[asked].command(&["CLUSTER", "SLOTS"]).await.ok()?;
        let port = |range: &Value| {
            let range = range.as_array()?;
            let is_within = (range[0].as_int()?..=range[1].as_int()?).contains(&slot);
            range[2].as_array()?[1].as_int().filter(|_| is_within)
        };
        let port = ranges.as_array()?.iter().find_map(port)?;
        self.0
            .nodes()
            .iter()
            .position(|server| i64::from(server.addr().port()) == port)
    }

    /// Waits until all servers know the same roles and epochs. Until then, a replica may get no votes.
    pub async fn agreed(&self) {
        eventually("all servers agree", async || {
            let mut views = BTreeSet::new();
            for server in self.0.nodes() {
                let nodes = tell(server, &["CLUSTER", "NODES"]).await;
                let roles = nodes.as_str().unwrap().lines().map(|line| {
                    let fields = Vec::from_iter(line.split(' '));
                    format!("{} {} {}", fields[0], fields[3], fields[6])
                });
                let info = tell(server, &["CLUSTER", "INFO"]).await;
                let epoch = info
                    .as_str()
                    .unwrap()
                    .lines()
                    .filter(|line| line.contains("current_epoch"));
                views.insert(BTreeSet::from_iter(roles.chain(epoch.map(str::to_owned))));
            }
            if views.len() > 1 {
                // Gossip takes seconds, and each look costs a dozen connections.
                sleep(2 * MOMENT).await;
            }
            views.len() == 1
        })
        .await;
    }

    /// Has a replica take the slot's shard over once it has all writes.
    pub async fn planned_fail_over(&self, slot: i64) {
        self.agreed().await;
        let servers = self.0.nodes();
        let port = servers[self.owner(slot, 0).await.unwrap()]
            .addr()
            .port()
            .to_string();
        let heir = std::cell::Cell::new(0);
        eventually("a replica follows", async || {
            for (number, server) in servers.iter().enumerate() {
                if info(server, "master_port").await == port
                    && info(server, "master_link_status").await == "up"
                {
                    heir.set(number);
                    return true;
                }
            }
            false
        })
        .await;
        self.promote(slot, heir.get()).await;
    }

    /// Sends `CLUSTER FAILOVER` to a replica of the slot's master, and waits until it serves the slot.
    pub async fn promote(&self, slot: i64, heir: usize) {
        // The servers give up an attempt after five seconds.
        within(3 * PATIENCE, "the replica is promoted", async || {
            let _ = self.0.nodes()[heir].command(&["CLUSTER", "FAILOVER"]).await;
            for _ in 0..25 {
                if self.owner(slot, heir).await == Some(heir) {
                    return true;
                }
                sleep(Duration::from_millis(40)).await;
            }
            false
        })
        .await;
    }

    /// Moves a slot key by key, as `redis-cli --cluster reshard` does, with a `pause` after each key.
    pub async fn move_slot(&self, slot: i64, from: usize, to: usize, pause: Duration) {
        let (source, target, number) = (&self.0.nodes()[from], &self.0.nodes()[to], &slot.to_string());
        let (source_id, target_id) = (id(source).await, id(target).await);
        tell(target, &["CLUSTER", "SETSLOT", number, "IMPORTING", &source_id]).await;
        tell(source, &["CLUSTER", "SETSLOT", number, "MIGRATING", &target_id]).await;
        let port = target.addr().port().to_string();
        loop {
            let keys = tell(source, &["CLUSTER", "GETKEYSINSLOT", number, "1"]).await;
            let Some(key) = keys.as_array().unwrap().first() else {
                break;
            };
            tell(
                source,
                &[
                    "MIGRATE",
                    "127.0.0.1",
                    &port,
                    "",
                    "0",
                    "5000",
                    "REPLACE",
                    "KEYS",
                    key.as_str().unwrap(),
                ],
            )
            .await;
            sleep(pause).await;
        }
        for server in [target, source] {
            tell(server, &["CLUSTER", "SETSLOT", number, "NODE", &target_id]).await;
        }
        for asked in 0..self.0.nodes().len() {
            eventually("all know of the move", async || {
                self.owner(slot, asked).await == Some(to)
            })
            .await;
        }
    }
}

/// Returns a server's id in its cluster.
pub async fn id(server: &TestNode) -> String {
    tell(server, &["CLUSTER", "MYID"])
        .await
        .as_str()
        .unwrap()
        .to_owned()
}
