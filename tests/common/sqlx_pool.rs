//! Pools of sqlx for a test's database.

use std::collections::HashMap;

use sqlx::postgres::{PgConnectOptions, PgPool, PgPoolOptions};
use tokio::net::{TcpListener, UnixStream};

use crate::PATIENCE;
use crate::postgres::Database;

/// Returns a pool that has room for one connection.
pub async fn pool(database: &Database) -> PgPool {
    let variables: HashMap<_, _> = database.environment().into_iter().collect();
    let (_, schema) = variables["PGOPTIONS"].split_once('=').unwrap();
    let socket = format!("{}/.s.PGSQL.{}", variables["PGHOST"], variables["PGPORT"]);
    let server = PgConnectOptions::new_without_pgpass()
        .host("127.0.0.1")
        .port(relay(socket).await)
        .username(&variables["PGUSER"])
        .database(&variables["PGDATABASE"])
        .options([("search_path", schema)]);
    let pool = PgPoolOptions::new().max_connections(1).acquire_timeout(PATIENCE);
    pool.connect_with(server).await.unwrap()
}

/// Returns a loopback port that leads to `socket` through a task of this runtime. On a runtime with one
/// thread, no reply can then arrive within the poll that has sent its request, so each await is reached.
async fn relay(socket: String) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            client.set_nodelay(true).unwrap();
            let mut server = UnixStream::connect(&socket).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    port
}
