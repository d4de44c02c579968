//! A Sentinel group that tests can split. Access rules stand in for the network: who is cut off may run no command.
//!
//! In a partition, the *near* side has the master and the first sentinel. The *far* side has the replicas and the other sentinels.

use std::time::Duration;

use quorlock::testbed::{SERVICE_NAME, TestNode, Testbed, TestbedBuilder};

use crate::{eventually, info, tell, within};

/// How long sentinels may take. After a split vote of theirs, they wait for seconds.
pub const SENTINELS_TAKE: Duration = Duration::from_secs(90);

/// Servers and three sentinels.
pub struct Group(pub Testbed);

impl Group {
    /// Starts a group. Its sentinels replace no master by themselves, however slow the machine is, before [`Group::watch`].
    pub async fn start(servers: usize) -> Group {
        Group::of(Testbed::builder().nodes(servers)).await
    }

    /// Does the same with these servers.
    pub async fn of(servers: TestbedBuilder) -> Group {
        let group = Group(servers.sentinels(3).start().await.unwrap());
        group.set("down-after-milliseconds", "3600000").await;
        for (number, sentinel) in group.0.sentinels().iter().enumerate() {
            let user = format!("sentinel{number}");
            for server in group.0.nodes() {
                add_user(server, &user).await;
                tell(server, &["CONFIG", "REWRITE"]).await;
            }
            tell(
                sentinel,
                &[
                    "SENTINEL",
                    "SET",
                    SERVICE_NAME,
                    "auth-user",
                    &user,
                    "auth-pass",
                    "x",
                ],
            )
            .await;
            add_user(sentinel, "near").await;
            tell(sentinel, &["SENTINEL", "FLUSHCONFIG"]).await;
        }
        // Older sentinels keep their connections when their user changes.
        for server in group.0.nodes() {
            for kind in ["normal", "pubsub"] {
                tell(server, &["CLIENT", "KILL", "TYPE", kind]).await;
            }
        }
        group
    }

    /// Lets the sentinels replace a master that is silent for a second.
    pub async fn watch(&self) {
        self.set("failover-timeout", "3000").await;
        self.set("down-after-milliseconds", "1000").await;
    }

    async fn set(&self, name: &str, value: &str) {
        for sentinel in self.0.sentinels() {
            tell(sentinel, &["SENTINEL", "SET", SERVICE_NAME, name, value]).await;
        }
    }

    /// Returns the URL that lists all sentinels.
    pub fn url(&self) -> String {
        self.0.urls().remove(0)
    }

    /// Returns the URL of a client on the near side. It lists only the first sentinel.
    pub fn near_url(&self) -> String {
        let first = self.0.sentinels()[0].addr();
        format!(
            "redis-sentinel://{first}?sentinelServiceName={SERVICE_NAME}&sentinelUsername=near&sentinelPassword=x"
        )
    }

    /// Returns the number of the server that this sentinel names. `None` if the sentinel is down.
    pub async fn named_by(&self, sentinel: usize) -> Option<usize> {
        let question = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE_NAME];
        let answer = self.0.sentinels()[sentinel].command(&question).await.ok()?;
        let port: u16 = answer.as_array()?.get(1)?.as_str()?.parse().ok()?;
        self.0
            .nodes()
            .iter()
            .position(|server| server.addr().port() == port)
    }

    /// Waits until all sentinels name one master, and all other servers are its replicas. Returns its number.
    pub async fn settled(&self) -> usize {
        let agreed = async || {
            let master = self.named_by(0).await?;
            let mut is_settled = self.named_by(1).await? == master && self.named_by(2).await? == master;
            let port = self.0.nodes()[master].addr().port().to_string();
            for (number, server) in self.0.nodes().iter().enumerate() {
                // A sentinel closes a server's connections when it changes the server's role.
                let info = server.command(&["INFO", "replication"]).await.ok()?;
                let info = info.as_str().unwrap();
                let has = |wanted: &str| info.lines().any(|line| line == wanted);
                is_settled &= match number == master {
                    true => has("role:master"),
                    false => has(&format!("master_port:{port}")) && has("master_link_status:up"),
                };
            }
            is_settled.then_some(master)
        };
        let found = std::cell::Cell::new(None);
        within(SENTINELS_TAKE, "the group has settled", async || {
            found.set(agreed().await);
            found.get().is_some()
        })
        .await;
        found.get().unwrap()
    }

    /// Has the last sentinel replace the master, which is up. Returns the new one.
    pub async fn fail_over(&self, old: usize) -> usize {
        // Refused while the sentinel knows no good replica, or a fail-over is in progress. A slow one is given up.
        within(SENTINELS_TAKE, "a replica is promoted", async || {
            // Read first: a fail-over that ends before the next command would be followed by a second one.
            let state = tell(&self.0.sentinels()[2], &["SENTINEL", "MASTER", SERVICE_NAME]).await;
            let mut fields = state
                .as_array()
                .unwrap()
                .iter()
                .filter_map(|field| field.as_str());
            let is_in_progress = fields.any(|field| field.contains("failover_in_progress"));
            let is_promoted = self.named_by(2).await.is_some_and(|named| named != old);
            if !is_promoted && !is_in_progress {
                let _ = self.0.sentinels()[2]
                    .command(&["SENTINEL", "FAILOVER", SERVICE_NAME])
                    .await;
            }
            is_promoted
        })
        .await;
        self.replaced(old).await
    }

    /// Lets the master step down once a replica has all its writes. Returns the new master.
    ///
    /// Valkey's sentinels can coordinate that. For others, this does the same with `FAILOVER`, and tells the sentinels as their leader would.
    pub async fn planned_fail_over(&self, old: usize) -> usize {
        let (servers, sentinels) = (self.0.nodes(), self.0.sentinels());
        let coordinated = ["SENTINEL", "FAILOVER", SERVICE_NAME, "COORDINATED"];
        let is_supported = std::cell::Cell::new(true);
        within(SENTINELS_TAKE, "the fail-over has begun", async || {
            let reply = format!("{:?}", sentinels[2].command(&coordinated).await.unwrap());
            is_supported.set(!reply.contains("ERR"));
            !reply.contains("NOGOODSLAVE") && !reply.contains("INPROG")
        })
        .await;
        if is_supported.get() {
            return self.replaced(old).await;
        }
        let new = (old + 1) % servers.len();
        let port = servers[new].addr().port().to_string();
        eventually("the master steps down", async || {
            let reply = servers[old]
                .command(&["FAILOVER", "TO", "127.0.0.1", &port])
                .await;
            reply.is_ok_and(|reply| !reply.is_error())
        })
        .await;
        eventually("the replica is promoted", async || {
            info(&servers[new], "role").await == "master"
        })
        .await;
        let state = tell(&sentinels[0], &["SENTINEL", "MASTER", SERVICE_NAME]).await;
        let fields = state
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|field| field.as_str());
        let epoch = fields.skip_while(|field| *field != "config-epoch").nth(1);
        let epoch = epoch.unwrap().parse::<u64>().unwrap() + 1;
        for (number, sentinel) in sentinels.iter().enumerate() {
            let from = &sentinels[(number + 1) % sentinels.len()];
            let id = tell(from, &["SENTINEL", "MYID"]).await;
            let (from, id) = (from.addr().port(), id.as_str().unwrap());
            let hello = format!("127.0.0.1,{from},{id},{epoch},{SERVICE_NAME},127.0.0.1,{port},{epoch}");
            tell(sentinel, &["PUBLISH", "__sentinel__:hello", &hello]).await;
        }
        new
    }

    /// Waits until the far sentinels name another master than `old`, and returns it.
    pub async fn replaced(&self, old: usize) -> usize {
        within(SENTINELS_TAKE, "the master is replaced", async || {
            let named = self.named_by(1).await;
            named.is_some_and(|named| named != old) && named == self.named_by(2).await
        })
        .await;
        self.named_by(1).await.unwrap()
    }

    /// Cuts the near side off, or joins the sides again. Both go on running, and the near side learns of no fail-over.
    pub async fn partition(&self, master: usize, is_cut: bool) {
        let (all, hello) = if is_cut {
            ("-@all", "-publish")
        } else {
            ("+@all", "+publish")
        };
        tell(&self.0.sentinels()[0], &["ACL", "SETUSER", "default", hello]).await;
        for (number, server) in self.0.nodes().iter().enumerate() {
            let others: &[&str] = if number == master {
                &["sentinel1", "sentinel2"]
            } else {
                &["sentinel0"]
            };
            for user in others {
                insist(server, &["ACL", "SETUSER", user, all]).await;
                insist(server, &["CLIENT", "KILL", "USER", user]).await;
                // A sentinel may have saved the other rule meanwhile.
                insist(server, &["CONFIG", "REWRITE"]).await;
            }
        }
        for sentinel in &self.0.sentinels()[1..] {
            tell(sentinel, &["ACL", "SETUSER", "near", all]).await;
        }
        for sentinel in self.0.sentinels() {
            tell(sentinel, &["SENTINEL", "FLUSHCONFIG"]).await;
        }
    }
}

/// Like [`tell`], but sends the command again if a sentinel closes the connection, as in [`Group::settled`].
async fn insist(server: &TestNode, command: &[&str]) {
    eventually("the server answers", async || {
        let answer = server.command(command).await;
        answer
            .inspect(|answer| assert!(!answer.is_error(), "{command:?}: {answer:?}"))
            .is_ok()
    })
    .await;
}

async fn add_user(server: &TestNode, name: &str) {
    tell(server, &["ACL", "SETUSER", name, "on", ">x", "~*", "&*", "+@all"]).await;
}
