//! Counts the commands that the Redis servers execute.
//!
//! quorlock both sends `SET`, `MGET` and `TIME` and calls them in its script, and `INFO commandstats` adds the two up. Only `MONITOR`
//! shows a command's origin. It slows the servers, so the timed rounds run without it.

use quorlock::testbed::{TestNode, Testbed};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;

use crate::common::Outcome;

/// Commands that serve connections and no lock. The benchmark sends them, too.
const IGNORED: [&str; 4] = ["info", "ping", "hello", "client"];
/// The command that marks the end of the count.
const END: &str = "echo";

/// The numbers of commands, of all servers together.
#[derive(Default)]
pub(crate) struct Commands {
    /// By clients.
    pub(crate) sent: u64,
    /// Inside scripts or not.
    pub(crate) executed: u64,
}

/// A connection to each server. The servers buffer the lines until [`Monitor::stop`] reads them.
pub(crate) struct Monitor<'a> {
    nodes: &'a [TestNode],
    feeds: Vec<Lines<BufReader<TcpStream>>>,
}

impl Monitor<'_> {
    pub(crate) async fn start(testbed: &Testbed) -> Outcome<Monitor<'_>> {
        let nodes = testbed.nodes();
        let mut feeds = Vec::new();
        for node in nodes {
            let mut stream = TcpStream::connect(node.direct_addr()).await?;
            stream.write_all(b"MONITOR\r\n").await?;
            let mut feed = BufReader::new(stream).lines();
            match feed.next_line().await? {
                Some(reply) if reply == "+OK" => feeds.push(feed),
                reply => return Err(format!("MONITOR failed: {reply:?}").into()),
            }
        }
        Ok(Monitor { nodes, feeds })
    }

    pub(crate) async fn stop(self) -> Outcome<Commands> {
        for node in self.nodes {
            node.command(&[END, ""]).await?;
        }
        let mut commands = Commands::default();
        for mut feed in self.feeds {
            loop {
                // Such as: +1700000000.000000 [0 lua] "GET" "key"
                let line = feed
                    .next_line()
                    .await?
                    .ok_or("a server has closed MONITOR's connection")?;
                let (origin, words) = line.split_once("] \"").ok_or("no command in MONITOR's line")?;
                let name = words.split('"').next().unwrap_or_default().to_ascii_lowercase();
                if name == END {
                    break;
                }
                if !IGNORED.contains(&name.as_str()) {
                    commands.executed += 1;
                    commands.sent += u64::from(!origin.ends_with(" lua"));
                }
            }
        }
        Ok(commands)
    }
}
