//! The plain Redlock with a counter on each node, written on fred. It shows what quorlock's own connections gain.
//!
//! Like quorlock, it returns at a quorum. Unlike quorlock, it never stores its token on a quorum, and has no renewal and no restart guard.

use std::sync::Arc;
use std::time::Instant;

use fred::prelude::{
    Builder, Client, ClientLike, Config, Error, Expiration, KeysInterface, LuaInterface, SetOptions,
};
use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::Outcome;
use crate::contender::{Contender, Failure, TTL};

const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";
const COUNTER: &str = "bench-counter";

#[derive(Clone)]
pub(crate) struct OnFred {
    nodes: Arc<[Client]>,
    release_digest: Arc<str>,
}

pub(crate) struct Lock {
    key: String,
    owner: String,
    _token: i64,
}

impl OnFred {
    /// Opens one connection to each node. Further connections, RESP3 and other limits for a write do not make fred faster.
    pub(crate) async fn connect(urls: &[String]) -> Outcome<OnFred> {
        let (mut nodes, mut digest) = (Vec::new(), String::new());
        for url in urls {
            let client = Builder::from_config(Config::from_url(url)?)
                .with_connection_config(|config| {
                    config.tcp.nodelay = Some(true);
                    config.max_command_attempts = 1;
                })
                .with_performance_config(|config| config.default_command_timeout = TTL / 10)
                .build()?;
            client.init().await?;
            digest = client.script_load(RELEASE).await?;
            nodes.push(client);
        }
        Ok(OnFred {
            nodes: nodes.into(),
            release_digest: digest.into(),
        })
    }

    /// Waits until the slowest nodes have answered all earlier requests, so that their work does not fall into another contender's turn.
    pub(crate) async fn catch_up(&self) -> Outcome<()> {
        for node in self.nodes.iter() {
            node.ping::<()>(None).await?;
        }
        Ok(())
    }

    /// Closes the connections, which outlive a client that is only dropped.
    pub(crate) async fn quit(&self) -> Outcome<()> {
        for node in self.nodes.iter() {
            node.quit().await?;
        }
        Ok(())
    }

    /// Returns the highest number in the first quorum of successes. The first poll hands all requests to fred, so the slowest nodes get
    /// theirs, too.
    async fn quorum(
        &self,
        mut requests: FuturesUnordered<impl Future<Output = Result<Option<i64>, Error>>>,
    ) -> Result<i64, Failure> {
        let (mut successes, mut highest, mut last_error) = (0, 0, None);
        while successes <= self.nodes.len() / 2 {
            match requests.next().await {
                Some(Ok(Some(number))) => (successes, highest) = (successes + 1, highest.max(number)),
                Some(Ok(None)) => {}
                Some(Err(error)) => last_error = Some(error),
                None => return Err(format!("no quorum; the last error: {last_error:?}")),
            }
        }
        Ok(highest)
    }

    async fn delete(&self, key: &str, owner: &str) -> Result<(), Failure> {
        let requests = self
            .nodes
            .iter()
            .map(|node| delete_on(node, &self.release_digest, key, owner));
        self.quorum(requests.collect()).await.map(drop)
    }
}

/// Returns the node's counter if the node has set the key. Typed commands share a write, whereas fred flushes after each custom command.
async fn set_on(node: &Client, key: &str, owner: &str) -> Result<Option<i64>, Error> {
    let pipeline = node.pipeline();
    let expiry = Some(Expiration::PX(TTL.as_millis() as i64));
    let () = pipeline
        .set(key, owner, expiry, Some(SetOptions::NX), false)
        .await?;
    let () = pipeline.incr(COUNTER).await?;
    let (set, counter): (Option<String>, i64) = pipeline.all().await?;
    Ok(set.map(|_| counter))
}

async fn delete_on(node: &Client, digest: &str, key: &str, owner: &str) -> Result<Option<i64>, Error> {
    let deleted: i64 = node.evalsha(digest, key, owner).await?;
    Ok((deleted == 1).then_some(deleted))
}

impl Contender for OnFred {
    type Held = Lock;

    async fn acquire(&self, key: String) -> Result<Lock, Failure> {
        let (started, owner) = (Instant::now(), uuid::Uuid::new_v4().to_string());
        let requests = self.nodes.iter().map(|node| set_on(node, &key, &owner));
        let granted = self.quorum(requests.collect()).await;
        let is_valid = started.elapsed() < TTL - TTL / 100;
        if let (Ok(token), true) = (&granted, is_valid) {
            return Ok(Lock {
                key,
                owner,
                _token: *token,
            });
        }
        let _ = self.delete(&key, &owner).await;
        Err(granted.err().unwrap_or_else(|| "granted too late".to_owned()))
    }

    async fn release(&self, lock: Lock) -> Result<(), Failure> {
        self.delete(&lock.key, &lock.owner).await
    }
}
