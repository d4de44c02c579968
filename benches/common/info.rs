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

pub(crate) async fn number(node: &TestNode, section: &str, name: &str) -> Result<f64, Box<dyn Error>> {
    let info = info(node, section).await?;
    let value = field(&info, name).ok_or_else(|| format!("no {name} in INFO"))?;
    Ok(value.parse()?)
}
