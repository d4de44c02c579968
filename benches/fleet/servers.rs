//! Starts the servers that a plan needs.

use std::collections::BTreeMap;

use quorlock::testbed::{TestNode, Testbed};
use tokio_postgres::Config;
use tokio_postgres::config::Host;

use crate::common::network::{Addresses, Endpoint};
use crate::common::{Outcome, info};
use crate::contender::ContenderKind;
use crate::load::Masters;
use crate::plan::Plan;
use crate::postgres::Database;

pub(crate) struct Servers {
    testbeds: BTreeMap<Masters, Testbed>,
    pub(crate) database: Option<Database>,
}

impl Servers {
    pub(crate) async fn start(plan: &Plan) -> Outcome<Servers> {
        let mut testbeds = BTreeMap::new();
        for masters in plan.masters() {
            let builder = match masters {
                Masters::Five => Testbed::builder().nodes(5).arg("appendonly", "no"),
                // The testbed's defaults are `appendonly yes` and `appendfsync always`.
                Masters::Durable => Testbed::builder().nodes(5),
                Masters::One => Testbed::builder().nodes(1).arg("appendonly", "no"),
            };
            testbeds.insert(masters, builder.start().await?);
        }
        let database = match plan.contenders.contains(&ContenderKind::Postgres) {
            true => Some(Database::create().await),
            false => None,
        };
        Ok(Servers { testbeds, database })
    }

    pub(crate) fn masters(&self, masters: Masters) -> &[TestNode] {
        self.testbeds[&masters].nodes()
    }

    pub(crate) fn addresses(&self, masters: Masters) -> Outcome<Addresses> {
        Ok(Addresses {
            masters: self.masters(masters).iter().map(TestNode::direct_addr).collect(),
            postgres: self.database.as_ref().map(socket).transpose()?,
        })
    }

    pub(crate) async fn describe(&self) -> Outcome<String> {
        let server = info::version(&self.masters(Masters::Five)[0]).await?;
        let mut text = format!("5 masters ({server})");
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
        for testbed in self.testbeds.into_values() {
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
