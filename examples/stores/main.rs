//! A database that refuses stale writers. Give it tokens as leases have them, in any order, and see who gets in:
//!
//! ```text
//! DATABASE_URL=postgres://me@localhost/test cargo run --features postgres --example stores -- 33 34 33
//! ```
//!
//! Everything happens in temporary tables: the database is as it was afterwards. The SQL is in the files beside this one;
//! `docs/reference/stores.md` explains it.

mod postgres;

use postgres::{SCHEMA, WriteError, begin, record_payment, set_status, status_to_change};
use quorlock::FencingToken;
use tokio_postgres::{Client, NoTls};

const RESOURCE: &str = "invoice:42";
const INVOICE: i64 = 42;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let url = std::env::var("DATABASE_URL")
        .map_err(|_| anyhow::anyhow!("DATABASE_URL is to name a PostgreSQL database"))?;
    let tokens: Vec<FencingToken> = std::env::args()
        .skip(1)
        .map(|token| token.parse().map_err(|error| anyhow::anyhow!("{token}: {error}")))
        .collect::<Result<_, _>>()?;
    if tokens.is_empty() {
        anyhow::bail!("give one or more tokens, such as 33 34 33");
    }

    let (mut client, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    client
        .batch_execute(&SCHEMA.replace("CREATE TABLE", "CREATE TEMPORARY TABLE"))
        .await?;
    client
        .execute(
            "INSERT INTO invoices (id, status) VALUES ($1, 'open')",
            &[&INVOICE],
        )
        .await?;

    for token in tokens {
        match settle(&mut client, token).await {
            Ok(()) => println!("{token}: written"),
            Err(error @ WriteError::Stale(_)) => println!("{error}"),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Pays one instalment of the invoice, unless the invoice is paid.
///
/// A call that is dropped or fails may still have committed. Its retry then pays the next instalment, but
/// never more than the invoice. To pay each instalment only once, store a unique ID with the payment.
pub(crate) async fn settle(client: &mut Client, token: FencingToken) -> Result<(), WriteError> {
    if status_to_change(client, token, INVOICE).await? == "paid" {
        return Ok(());
    }
    // The payment and the status commit together. Otherwise a holder that is dropped between the two would
    // leave a paid invoice open, and the next holder would pay again.
    let transaction = begin(client, RESOURCE, token).await?;
    record_payment(&transaction, RESOURCE, token, INVOICE, 1000).await?;
    let paid: i64 = transaction
        .query_one(
            "SELECT sum(cents)::BIGINT FROM payments WHERE invoice = $1",
            &[&INVOICE],
        )
        .await?
        .get(0);
    let status = if paid < 2000 { "partly paid" } else { "paid" };
    set_status(&transaction, token, INVOICE, status).await?;
    transaction.commit().await?;
    Ok(())
}
