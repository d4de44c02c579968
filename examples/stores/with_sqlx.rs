//! Transactions of sqlx in which only the newest holder of each lock reads and writes.
//!
//! Copy this module with `fence.sql`, and the table `fences` of `schema.sql`. It needs quorlock's feature
//! `sqlx`, `anyhow`, and sqlx 0.9.1 or a later 0.9. It is for PostgreSQL only. With an older sqlx, or on MySQL, a dropped `begin`
//! can lose other callers' writes: see "sqlx and dropped transactions" in `docs/reference/stores.md`.

use quorlock::FencingToken;
use sqlx::{PgPool, PgTransaction};

/// Begins a transaction for one resource or several, each with its own token. It holds back other holders' until it ends.
///
/// Set `idle_in_transaction_session_timeout`, or a paused holder blocks all later ones.
///
/// Returns `None` if one of the resources has had a newer holder. Trying again does not help: this hold is over.
pub(crate) async fn begin_all(
    pool: &PgPool,
    tokens: &[(&str, FencingToken)],
) -> anyhow::Result<Option<PgTransaction<'static>>> {
    // Always in one order: a stale holder and a newer one could otherwise each wait for the other's row.
    let mut tokens = tokens.to_vec();
    tokens.sort_unstable();
    let mut transaction = pool.begin().await?;
    for (resource, token) in tokens {
        let fence = sqlx::query(include_str!("fence.sql")).bind(resource).bind(token);
        if fence.fetch_optional(&mut *transaction).await?.is_none() {
            transaction.rollback().await?;
            return Ok(None);
        }
    }
    Ok(Some(transaction))
}
