//! PostgreSQL's advisory locks: each waiter has a session, and waits in the server.

use tokio_postgres::{Client, Config, NoTls, Statement};

use super::{ClientSettings, Contender, Failure};
use crate::common::network::{Addresses, Endpoint};

pub(crate) struct Advisory {
    client: Client,
    lock: Statement,
    unlock: Statement,
}

impl Contender for Advisory {
    type Held = String;

    async fn connect(addresses: &Addresses, settings: ClientSettings) -> Result<Vec<Self>, Failure> {
        let server = addresses.postgres.as_ref().ok_or("no server")?;
        let mut sessions = Vec::new();
        for _ in 0..settings.waiters {
            sessions.push(Advisory::open(server).await.map_err(|error| error.to_string())?);
        }
        Ok(sessions)
    }

    async fn acquire(&self, key: &str) -> Result<String, Failure> {
        let asked = self.client.query_one(&self.lock, &[&key]).await;
        asked.map(|_| key.to_owned()).map_err(|error| error.to_string())
    }

    async fn release(&self, key: String) -> Result<(), Failure> {
        let asked = self.client.query_one(&self.unlock, &[&key]).await;
        match asked.map_err(|error| error.to_string())?.get(0) {
            true => Ok(()),
            false => Err("was not held".into()),
        }
    }
}

impl Advisory {
    async fn open(server: &Endpoint) -> Result<Advisory, tokio_postgres::Error> {
        let mut config = Config::new();
        match server {
            Endpoint::Tcp(address) => config.hostaddr(address.ip()).port(address.port()),
            // The driver wants the socket's folder, and adds the usual name.
            Endpoint::Unix(socket) => config.host_path(socket.with_file_name("")),
        };
        let (client, connection) = config.user("quorlock").dbname("postgres").connect(NoTls).await?;
        tokio::spawn(connection); // ends with the client

        // By default, each session searches the whole queue for a deadlock after a second, which stalls a long queue.
        client.batch_execute("SET deadlock_timeout = '1h'").await?;
        let call = |function| format!("SELECT {function}(hashtextextended($1, 0))");
        Ok(Advisory {
            lock: client.prepare(&call("pg_advisory_lock")).await?,
            unlock: client.prepare(&call("pg_advisory_unlock")).await?,
            client,
        })
    }
}
