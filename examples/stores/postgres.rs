//! Writes to PostgreSQL that only the newest holder of a lock can make.
//!
//! Copy this module with its SQL files. It needs quorlock's feature `postgres`.

use std::fmt;

use quorlock::FencingToken;
use tokio_postgres::{Client, GenericClient, Transaction};

/// The tables.
pub(crate) const SCHEMA: &str = include_str!("schema.sql");
/// One row, one statement.
pub(crate) const UPDATE: &str = include_str!("update.sql");
/// One row, before it is read to be written back changed.
pub(crate) const READ: &str = include_str!("read.sql");
/// The fence of a resource, first in a transaction.
pub(crate) const FENCE: &str = include_str!("fence.sql");
/// An insert behind the fence, in one statement.
pub(crate) const APPEND: &str = include_str!("append.sql");

/// A write that did not happen.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// A newer holder has written. Trying again does not help: this hold is over.
    Stale(FencingToken),
    /// The database failed.
    Database(tokio_postgres::Error),
}

/// One row that carries its own token.
pub(crate) async fn set_status(
    client: &impl GenericClient,
    token: FencingToken,
    invoice: i64,
    status: &str,
) -> Result<(), WriteError> {
    let updated = client.execute(UPDATE, &[&token, &invoice, &status]).await?;
    if updated == 0 {
        return Err(WriteError::Stale(token));
    }
    Ok(())
}

/// One row, to be written back changed: from here on no older holder writes it.
pub(crate) async fn status_to_change(
    client: &impl GenericClient,
    token: FencingToken,
    invoice: i64,
) -> Result<String, WriteError> {
    match client.query_opt(READ, &[&token, &invoice]).await? {
        Some(row) => Ok(row.get(0)),
        None => Err(WriteError::Stale(token)),
    }
}

/// One more row in a table that is only appended to.
pub(crate) async fn record_payment(
    client: &impl GenericClient,
    resource: &str,
    token: FencingToken,
    invoice: i64,
    cents: i64,
) -> Result<(), WriteError> {
    let inserted = client
        .execute(APPEND, &[&resource, &token, &invoice, &cents])
        .await?;
    if inserted == 0 {
        return Err(WriteError::Stale(token));
    }
    Ok(())
}

/// A transaction in which any statements are the newest holder's. It holds back other holders' until it ends.
///
/// Set `idle_in_transaction_session_timeout`, or a paused holder blocks all later ones.
pub(crate) async fn begin<'a>(
    client: &'a mut Client,
    resource: &str,
    token: FencingToken,
) -> Result<Transaction<'a>, WriteError> {
    begin_all(client, &[(resource, token)]).await
}

/// Begins such a transaction for the resources of a `lock_all`, each with its own token. One stale token refuses it.
pub(crate) async fn begin_all<'a>(
    client: &'a mut Client,
    tokens: &[(&str, FencingToken)],
) -> Result<Transaction<'a>, WriteError> {
    // Always in one order: a stale holder and a newer one could otherwise each wait for the other's row.
    let mut tokens = tokens.to_vec();
    tokens.sort_unstable();
    let transaction = client.transaction().await?;
    for (resource, token) in tokens {
        if transaction
            .query_opt(FENCE, &[&resource, &token])
            .await?
            .is_none()
        {
            transaction.rollback().await?; // the fence row is locked by a refusal, too
            return Err(WriteError::Stale(token));
        }
    }
    Ok(transaction)
}

impl From<tokio_postgres::Error> for WriteError {
    fn from(error: tokio_postgres::Error) -> Self {
        WriteError::Database(error)
    }
}

impl fmt::Display for WriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WriteError::Stale(token) => write!(
                f,
                "refused: there was a newer holder than the one with token {token}"
            ),
            WriteError::Database(error) => write!(f, "the database failed: {error}"),
        }
    }
}

impl std::error::Error for WriteError {}
