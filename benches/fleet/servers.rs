//! Starts the servers that a plan needs.

use quorlock::testbed::{TestNode, Testbed};
use tokio_postgres::Config;
use tokio_postgres::config::Host;

use crate::common::{Outcome, info};
use crate::contender::ContenderKind;
use crate::network::{Addresses, Endpoint};
use crate::plan::Plan;
use crate::postgres::Database;

pub(crate) struct Servers {
    in_memory: Testbed,
    durable: Option<Testbed>,
    pub(crate) database: Option<Database>,
}

impl Servers {
    pub(crate) async fn start(plan: &Plan) -> Outcome<Servers> {
        let masters = Testbed::builder().nodes(5);
        let in_memory = masters.clone().arg("appendonly", "no").start().await?;
        let durable = match plan.loads.iter().any(|load| load.durable) {
            // The testbed's defaults are `appendonly yes` and `appendfsync always`.
            true => Some(masters.start().await?),
            false => None,
        };
        let database = match plan.contenders.contains(&ContenderKind::Postgres) {
            true => Some(Database::create().await),
            false => None,
        };
        Ok(Servers {
            in_memory,
            durable,
            database,
        })
    }

    pub(crate) fn masters(&self, durable: bool) -> &[TestNode] {
        match &self.durable {
            Some(testbed) if durable => testbed.nodes(),
            _ => self.in_memory.nodes(),
        }
    }

    pub(crate) fn addresses(&self, durable: bool) -> Outcome<Addresses> {
        Ok(Addresses {
            masters: self.masters(durable).iter().map(TestNode::direct_addr).collect(),
            postgres: self.database.as_ref().map(socket).transpose()?,
        })
    }

    pub(crate) async fn describe(&self) -> Outcome<String> {
        let info = info::info(&self.masters(false)[0], "server").await?;
        let redis = info::field(&info, "redis_version").ok_or("no version in INFO")?;
        let mut text = format!("5 masters (Redis {redis})");
        if let Some(database) = &self.database {
            let row = database
                .connect()
                .await
                .query_one("SHOW server_version", &[])
                .await?;
            let version = row.get::<_, &str>(0).split(' ').next().unwrap_or_default();
            text += &format!(", PostgreSQL {version}");
        }
        Ok(text)
    }

    pub(crate) async fn shutdown(self) {
        self.in_memory.shutdown().await;
        if let Some(testbed) = self.durable {
            testbed.shutdown().await;
        }
    }
}

fn socket(database: &Database) -> Outcome<Endpoint> {
    match database.address().parse::<Config>()?.get_hosts() {
        [Host::Unix(folder)] => Ok(Endpoint::Unix(folder.join(".s.PGSQL.5432"))),
        _ => Err("PostgreSQL has no Unix socket".into()),
    }
}
