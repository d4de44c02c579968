//! Reads what the servers have spent, and how many clients they have.

use futures_util::future::try_join_all;
use quorlock::testbed::TestNode;
use tokio_postgres::Client;

use crate::common::server_work::{cpu_us, or_unknown, script_calls, start_backlog, until};
use crate::common::{Outcome, info};
use crate::contender::ContenderKind;
use crate::load::Masters;
use crate::servers::Servers;

/// One server's totals so far. NaN stands for a figure that could not be read.
#[derive(Clone, Copy)]
pub(crate) struct Spent {
    pub(crate) cpu_us: f64,
    pub(crate) replicated_bytes: f64,
    pub(crate) scripts: f64,
    pub(crate) commands: f64,
}

pub(crate) struct Meter<'a> {
    nodes: &'a [TestNode],
    database: Option<Client>,
    max_sessions: usize,
}

impl Meter<'_> {
    pub(crate) async fn attach(servers: &Servers, masters: Masters) -> Outcome<Meter<'_>> {
        let nodes = servers.masters(masters);
        try_join_all(nodes.iter().map(start_backlog)).await?;
        let mut meter = Meter {
            nodes,
            database: None,
            max_sessions: 0,
        };
        // PostgreSQL has no further rows, and a second meter's session would count as a client.
        if let Some(database) = servers.database.as_ref().filter(|_| masters == Masters::Five) {
            let database = database.connect().await;
            let row = database.query_one("SHOW max_connections", &[]).await?;
            meter.max_sessions = row.get::<_, &str>(0).parse()?;
            meter.database = Some(database);
        }
        Ok(meter)
    }

    /// Returns whether the server accepts the sessions of so many tasks, beside the meter's own.
    pub(crate) fn has_room(&self, who: ContenderKind, tasks: usize) -> bool {
        who.is_redis() || tasks < self.max_sessions
    }

    /// Never fails, because a contender that overloads its servers still has a rate.
    pub(crate) async fn read(&self, who: ContenderKind) -> Spent {
        if who.is_redis() {
            let pids = self.nodes.iter().filter_map(TestNode::pid);
            let cpu_us = pids.map(cpu_us).sum::<f64>() / self.nodes.len() as f64;
            let (replicated_bytes, scripts, commands) = tokio::join!(
                or_unknown(self.mean("replication", "master_repl_offset")),
                or_unknown(script_calls(&self.nodes[0])),
                or_unknown(info::number(&self.nodes[0], "stats", "total_commands_processed"))
            );
            Spent {
                cpu_us,
                replicated_bytes,
                scripts,
                commands,
            }
        } else {
            let sum = async {
                Ok(self
                    .sessions()
                    .await?
                    .into_iter()
                    .map(cpu_us)
                    .reduce(|a, b| a + b)
                    .ok_or("no session")?)
            };
            Spent {
                cpu_us: or_unknown(sum).await,
                // Advisory locks are not replicated.
                replicated_bytes: f64::NAN,
                scripts: f64::NAN,
                commands: f64::NAN,
            }
        }
    }

    /// Waits until the servers have closed all clients' connections, so that a turn does not pay for the turn before.
    pub(crate) async fn until_idle(&self) -> Outcome {
        until("the servers still have clients", async || {
            let clients = or_unknown(self.mean("clients", "connected_clients")).await;
            Ok(clients <= 1.0 && self.sessions().await?.is_empty())
        })
        .await
    }

    async fn mean(&self, section: &str, name: &str) -> Outcome<f64> {
        let all = try_join_all(self.nodes.iter().map(|node| info::number(node, section, name))).await?;
        Ok(all.iter().sum::<f64>() / all.len() as f64)
    }

    /// Returns the process IDs of the other sessions of PostgreSQL.
    async fn sessions(&self) -> Outcome<Vec<u32>> {
        let Some(database) = &self.database else {
            return Ok(Vec::new());
        };
        let query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
        let rows = database.query(query, &[]).await?;
        Ok(rows
            .iter()
            .map(|row| row.get::<_, i32>(0).cast_unsigned())
            .collect())
    }
}
