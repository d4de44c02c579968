//! Reads a server's `INFO`.

use std::error::Error;

use quorlock::testbed::TestNode;

pub(crate) async fn info(node: &TestNode, section: &str) -> Result<String, Box<dyn Error>> {
    let info = node.command(&["INFO", section]).await?;
    Ok(info.as_str().ok_or("INFO returned no text")?.to_owned())
}

pub(crate) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Returns the server's product and version, such as `Redis 7.0.15`.
pub(crate) async fn version(node: &TestNode) -> Result<String, Box<dyn Error>> {
    let info = info(node, "server").await?;
    // Valkey also reports a version of Redis.
    if let Some(version) = field(&info, "valkey_version") {
        return Ok(format!("Valkey {version}"));
    }
    let version = field(&info, "redis_version").ok_or("no version in INFO")?;
    Ok(format!("Redis {version}"))
}

pub(crate) async fn number(node: &TestNode, section: &str, name: &str) -> Result<f64, Box<dyn Error>> {
    let info = info(node, section).await?;
    let value = field(&info, name).ok_or_else(|| format!("no {name} in INFO"))?;
    Ok(value.parse()?)
}
