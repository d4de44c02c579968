//! Estimates how many keys of a node's database belong to other programs.

use super::judge::MANY_FOREIGN_KEYS;
use crate::redis::admin::inspection::parse_page;
use crate::redis::connection::probe::info::Info;
use crate::redis::wire::resp;
use crate::redis::wire::socket::Connection;

/// `SCAN` returns keys in the order of their hashes, so its first page is a random sample.
const SAMPLE_SIZE: &str = "240";

/// Estimates the number of keys outside `prefix`. `None` if the database is too small to matter, or may not be scanned.
pub(super) async fn estimate(
    connection: &mut Connection,
    info: Option<&Info>,
    database: u8,
    prefix: &str,
) -> Option<u64> {
    let counts = info?.text(&format!("db{database}"))?;
    let total: u64 = counts.strip_prefix("keys=")?.split(',').next()?.parse().ok()?;
    if total < MANY_FOREIGN_KEYS {
        return None;
    }
    let page = connection
        .ask(resp::command(&["SCAN", "0", "COUNT", SAMPLE_SIZE]))
        .await
        .ok()?;
    let (sample, _) = parse_page(&page)?;
    let foreign = sample
        .iter()
        .filter(|key| !key.as_str().is_some_and(|key| key.starts_with(prefix)));
    total
        .saturating_mul(foreign.count() as u64)
        .checked_div(sample.len() as u64)
}
