//! The servers behind the addresses, and what strikes them.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

use quorlock::Redlock;
use quorlock::testbed::{Data, Proxy, TestNode, Testbed};
use tokio::time::{Instant, sleep_until};

use super::client::GUARD;
use crate::chaos::faults::node_faults::{ask, copy, data, replicate, restore, tell};
use common::{PATIENCE, eventually};

/// The set is chosen from so many addresses. Each is the proxy of the testbed's node with that number.
pub(super) const ADDRESSES: usize = 6;
/// One strike takes three spare servers at most.
pub(super) const SERVERS: usize = ADDRESSES + 3;

/// Adds 32 kB to a cache whose keys outlive the locks.
const CACHE: &str = "redis.call('SET', 'cache:' .. ARGV[1], string.rep('x', 32768), 'EX', 3600)";
const CLEAR_CACHE: &str = "for _, key in ipairs(redis.call('KEYS', 'cache:*')) do redis.call('DEL', key) end";
/// The room that a server has for the cache, in bytes.
const ROOM: u64 = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The server restarts with all its data, or with none.
    Restarted,
    Emptied,
    /// It restarts from an image that lacks only the lease, or from any earlier one of its address.
    RecentImage,
    OldImage,
    /// The address moves to a replica that has missed the lease.
    ReplicaPromoted,
    /// A cache fills the server, until it has evicted the lock.
    Evicted,
    MovedToNewServer,
    /// The address moves to a server whose own guard an observer has used up.
    MovedToCheckedServer,
    Hung,
    /// Strikes no server: the trial changes the set while the lease stands.
    SetChanged,
}

pub(super) const FAULTS: [Fault; 10] = [
    Fault::Restarted,
    Fault::Emptied,
    Fault::RecentImage,
    Fault::OldImage,
    Fault::ReplicaPromoted,
    Fault::Evicted,
    Fault::MovedToNewServer,
    Fault::MovedToCheckedServer,
    Fault::Hung,
    Fault::SetChanged,
];

pub(super) struct Servers<'a> {
    testbed: &'a Testbed,
    random: fastrand::Rng,
    /// For each address: its server, and its images from the oldest on.
    behind: Vec<&'a TestNode>,
    images: Vec<Vec<PathBuf>>,
    /// Servers that addresses have left. They keep running, for clients that are still connected.
    retired: Vec<&'a TestNode>,
    /// Empty servers, and when an observer checked them; the earliest first.
    spare: VecDeque<(&'a TestNode, Instant)>,
    /// The servers that addresses move to in this round.
    next: BTreeMap<usize, &'a TestNode>,
}

impl<'a> Servers<'a> {
    pub(super) fn new(testbed: &'a Testbed, seed: u64) -> Self {
        let (behind, retired) = testbed.nodes().split_at(ADDRESSES);
        let mut servers = Servers {
            testbed,
            random: fastrand::Rng::with_seed(seed),
            behind: behind.iter().collect(),
            images: vec![Vec::new(); ADDRESSES],
            retired: retired.iter().collect(),
            spare: VecDeque::new(),
            next: BTreeMap::new(),
        };
        (0..ADDRESSES).for_each(|address| servers.take_image(address));
        servers
    }

    pub(super) fn proxy(&self, address: usize) -> &'a Proxy {
        self.testbed.nodes()[address].proxy().unwrap()
    }

    pub(super) fn cut(&self, addresses: &[usize]) {
        addresses.iter().for_each(|address| self.proxy(*address).cut());
    }

    pub(super) fn heal(&self, addresses: &[usize]) {
        addresses.iter().for_each(|address| self.proxy(*address).heal());
    }

    /// Returns URLs, separated by commas.
    pub(super) fn urls(&self, addresses: &[usize]) -> String {
        let url = |address: &usize| self.testbed.nodes()[*address].url();
        Vec::from_iter(addresses.iter().map(url)).join(",")
    }

    /// Returns whether a server has a client's description, which lives as long as its registration (H2).
    pub(super) async fn know_clients(&self, addresses: &[usize]) -> bool {
        let count = ["EVAL", "return #redis.call('KEYS', '*#client')", "0"];
        for address in addresses {
            if ask(self.behind[*address], &count).await.as_int() != Some(0) {
                return true;
            }
        }
        false
    }

    /// Does what must precede the lease, or would take much of its time.
    pub(super) async fn prepare(&mut self, strikes: &[(usize, Fault)]) {
        for server in std::mem::take(&mut self.retired) {
            server.restart(Data::Wipe).await.unwrap();
            let observer = Redlock::builder().url(server.direct_url()).observe();
            drop(observer.connect_timeout(PATIENCE).connect().await.unwrap());
            self.spare.push_back((server, Instant::now()));
        }
        for &(address, fault) in strikes {
            self.take_image(address);
            let (server, checked) = match fault {
                Fault::MovedToCheckedServer => self.spare.pop_front().unwrap(),
                Fault::MovedToNewServer | Fault::ReplicaPromoted => self.spare.pop_back().unwrap(),
                _ => continue,
            };
            match fault {
                Fault::MovedToCheckedServer => sleep_until(checked + GUARD).await,
                Fault::ReplicaPromoted => promote(server, self.behind[address]).await,
                _ => server.restart(Data::Wipe).await.unwrap(),
            }
            self.next.insert(address, server);
        }
    }

    fn take_image(&mut self, address: usize) {
        let name = format!("image-{address}-{}", self.images[address].len());
        let image = self.testbed.folder().join(name);
        copy(&data(self.behind[address]), &image);
        self.images[address].push(image);
    }

    pub(super) async fn strike(&mut self, address: usize, fault: Fault, lock: i32) {
        let (server, (recent, old)) = (self.behind[address], self.images[address].split_last().unwrap());
        match fault {
            Fault::Restarted => server.restart(Data::Keep).await.unwrap(),
            Fault::Emptied => server.restart(Data::Wipe).await.unwrap(),
            Fault::RecentImage => restore(server, recent).await,
            Fault::OldImage => restore(server, self.random.choice(old).unwrap()).await,
            Fault::Evicted => evict(server, &format!("quorlock:job{lock}")).await,
            Fault::ReplicaPromoted | Fault::MovedToNewServer | Fault::MovedToCheckedServer => {
                self.behind[address] = self.next.remove(&address).unwrap();
                self.retired.push(server);
                self.proxy(address).lead_to(self.behind[address].direct_addr());
                // Otherwise frozen clients wake up with the old server.
                if self.random.bool() {
                    self.proxy(address).drop_connections();
                }
            }
            Fault::Hung => server.stop().unwrap(),
            Fault::SetChanged => {}
        }
    }

    pub(super) fn resume(&self, strikes: &[(usize, Fault)]) {
        for (address, _) in strikes.iter().filter(|(_, fault)| *fault == Fault::Hung) {
            self.behind[*address].resume().unwrap();
        }
    }
}

/// Leaves `replica` as a master with the data that `master` has now: what follows is the lag of the replication.
async fn promote(replica: &TestNode, master: &TestNode) {
    replicate(replica, master).await;
    tell(replica, &["REPLICAOF", "NO", "ONE"]).await;
    eventually("the replica has written its log, for images", async || {
        let busy = stat(replica, "aof_rewrite_scheduled").await;
        busy + stat(replica, "aof_rewrite_in_progress").await == 0
    })
    .await;
}

/// Afterwards the server has room again, so only the guard keeps it from voting.
async fn evict(server: &TestNode, key: &str) {
    let before = stat(server, "evicted_keys").await;
    let limit = (stat(server, "used_memory").await + ROOM).to_string();
    tell(server, &["CONFIG", "SET", "maxmemory", &limit]).await;
    eventually("the lock is evicted", async || {
        // A full server may refuse the write.
        let entry = fastrand::u64(..).to_string();
        let _ = server.command(&["EVAL", CACHE, "0", &entry]).await;
        ask(server, &["EXISTS", key]).await.as_int() == Some(0) && stat(server, "evicted_keys").await > before
    })
    .await;
    tell(server, &["CONFIG", "SET", "maxmemory", "0"]).await;
    tell(server, &["EVAL", CLEAR_CACHE, "0"]).await;
}

/// Returns a number from `INFO`.
async fn stat(server: &TestNode, name: &str) -> u64 {
    let info = ask(server, &["INFO"]).await;
    let mut lines = info.as_str().unwrap().lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap().trim().parse().unwrap()
}
