//! A cache of other clients' descriptions (name, host, process ID), used to report who holds a lock (H3).
//!
//! An owner token contains its client's ID, and each client stores its description under that ID on the nodes. A
//! description is looked up when a lock is found held or is inspected.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::reads::{IfOverloaded, Reads, Source};
use crate::node::{ClientId, ClientInfo, Holder, OwnerToken};
use crate::protocol::quorum::quorum;
use crate::request::context::Context;
use crate::sys::mutex::lock;

/// How long the result of a lookup is reused before the nodes are queried again.
const CACHE_TTL: Duration = Duration::from_secs(5);
/// The cache is cleared when it would grow beyond this many clients.
const MAX_CACHED_CLIENTS: usize = 1_000;

/// Finds the client behind an owner token. Clones share one cache.
#[derive(Clone)]
pub(crate) struct ClientDirectory {
    context: Context,
    cache: Arc<Mutex<HashMap<ClientId, CacheEntry>>>,
}

#[derive(Clone)]
struct CacheEntry {
    /// The client's name, host and process ID. `None` if no node had them.
    info: Option<Arc<ClientInfo>>,
    updated: Instant,
    /// A background lookup is in flight, or has failed.
    is_pending: bool,
}

/// Caches the result of a lookup. If `info` is `None`, a description that is already cached is kept.
fn store(
    cache: &mut HashMap<ClientId, CacheEntry>,
    client: ClientId,
    info: Option<Arc<ClientInfo>>,
    is_pending: bool,
) {
    let info = info.or_else(|| cache.get(&client)?.info.clone());
    if cache.len() >= MAX_CACHED_CLIENTS && !cache.contains_key(&client) {
        cache.clear();
    }
    cache.insert(client, CacheEntry::new(info, is_pending));
}

impl CacheEntry {
    fn new(info: Option<Arc<ClientInfo>>, is_pending: bool) -> CacheEntry {
        CacheEntry {
            info,
            updated: Instant::now(),
            is_pending,
        }
    }

    /// Returns whether a lookup has finished recently, so that its result can be reused.
    fn is_fresh(&self) -> bool {
        !self.is_pending && self.updated.elapsed() < CACHE_TTL
    }
}

impl ClientDirectory {
    pub(crate) fn new(context: &Context) -> ClientDirectory {
        ClientDirectory {
            context: context.clone(),
            cache: Arc::default(),
        }
    }

    /// Returns the token's holder from the cache, without querying the nodes. `None` if the token contains no client
    /// ID.
    pub(crate) fn holder(&self, token: OwnerToken) -> Option<Holder> {
        let client = token.client()?;
        Some(Holder {
            client,
            since: token.began()?,
            is_this_client: client == self.context.client,
            info: self.info(client),
            taken_at: None,
        })
    }

    fn info(&self, client: ClientId) -> Option<Arc<ClientInfo>> {
        lock(&self.cache).get(&client)?.info.clone()
    }

    /// Starts a background lookup of the token's client, unless its description is cached or was requested recently.
    pub(crate) fn look_up(&self, token: OwnerToken) {
        let Some(client) = token.client().filter(|client| *client != self.context.client) else {
            return;
        };
        {
            let mut cache = lock(&self.cache);
            if let Some(entry) = cache.get(&client)
                && (entry.info.is_some() || entry.updated.elapsed() < CACHE_TTL)
            {
                return;
            }
            store(&mut cache, client, None, true);
        }
        let clients = self.clone();
        self.context.in_background(self.lookup_timeout(), async move {
            clients.fetch(client).await;
        });
    }

    /// Returns the token's holder, and queries the nodes for its description if necessary. `None` if the token contains
    /// no client ID. Takes a second at most.
    pub(crate) async fn find(&self, token: OwnerToken) -> Option<Holder> {
        Some(self.identify(self.holder(token)?).await)
    }

    /// Adds the client's description to `holder`, if a node has one. Takes a second at most.
    pub(crate) async fn identify(&self, holder: Holder) -> Holder {
        if holder.is_this_client {
            return holder;
        }
        let entry = lock(&self.cache).get(&holder.client).cloned();
        if !entry.is_some_and(|entry| entry.is_fresh()) {
            self.fetch(holder.client).await;
        }
        let info = self.info(holder.client);
        Holder { info, ..holder }
    }

    /// Queries all nodes, and caches the first description that arrives. Caches its absence only if a quorum has answered.
    #[inline(never)]
    fn fetch(&self, client: ClientId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let nodes = &self.context.nodes();
            let source = Source {
                context: &self.context,
                nodes,
                timeout: self.lookup_timeout(),
                if_overloaded: IfOverloaded::Fail,
            };
            let mut answers = Reads::new(
                source,
                0..nodes.len(),
                |_| None,
                |node| nodes[node].client_info(client),
            );
            let mut info = None;
            let mut answered = 0;
            while info.is_none()
                && let Some((_, answer)) = answers.take_next().await
            {
                answered += usize::from(answer.is_ok());
                info = answer.ok().flatten().map(Arc::new);
            }
            if info.is_some() || answered >= quorum(nodes.members().len()) {
                store(&mut lock(&self.cache), client, info, false);
            }
        })
    }

    /// Returns how long the nodes may take to return a client's description, which nothing depends on.
    fn lookup_timeout(&self) -> Duration {
        self.context.read_timeout / 2
    }
}
