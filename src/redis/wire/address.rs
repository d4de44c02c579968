//! Resolves a node's host name, chooses one of its addresses, and detects when the name moves to another server.
//!
//! The client library, fred, would try a name's addresses one after the other, and wait for each. This file races them
//! instead (RFC 8305, "Happy Eyeballs"), and passes on only the winner. While connected, a client resolves the name
//! periodically, because all clients must leave a server that the name has left (M3). IP addresses and Unix sockets are
//! used as they are.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fred::types::config::{Config, ServerConfig};
use futures_util::future::{BoxFuture, FutureExt, Shared};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::sleep;

use super::blocking::on_a_thread;
use crate::node::Fault;
use crate::protocol::timeouts::CONNECTION_ATTEMPT_DELAY;
use crate::sys::mutex::lock;

const LOG_TARGET: &str = "quorlock::redis::wire::address";

type Resolver = dyn Fn(Arc<str>, u16) -> BoxFuture<'static, LookUpResult> + Send + Sync;
/// At least one address, or the reason why the look-up failed.
type LookUpResult = Result<Vec<SocketAddr>, Arc<str>>;

/// A host's name or IP address, without brackets, and a port.
pub(crate) type HostAndPort = (Arc<str>, u16);

/// Formats an address as `host:port`, with brackets around an IPv6 address.
pub(crate) fn shown((host, port): &HostAndPort) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// The DNS state of one host name: the look-up in flight, and the address in use.
pub(crate) struct Addresses {
    /// The host name and the port. `None` for an IP address or a Unix socket, which need no look-up.
    name: Option<HostAndPort>,
    resolver: Box<Resolver>,
    /// The latest look-up. Callers share it while it is in flight, so a hanging DNS server does not pile up threads.
    look_up: Mutex<Option<Shared<BoxFuture<'static, LookUpResult>>>>,
    /// The address that was chosen last, until `set_current` reports a working connection. The next choice tries the
    /// other addresses first, because a server may accept connections and still never reply.
    unproven: Mutex<Option<SocketAddr>>,
    /// The address of the connection for lock requests.
    current: watch::Sender<Option<SocketAddr>>,
}

impl Addresses {
    /// Takes the host name from `config`. Resolves nothing yet.
    pub(crate) fn new(config: &Config) -> Addresses {
        Addresses::resolved_by(Box::new(look_up), config)
    }

    fn resolved_by(resolver: Box<Resolver>, config: &Config) -> Addresses {
        let name = match &config.server {
            // Without the feature `tls`, `pinned` cannot preserve the host name, and fred would verify the certificate
            // against the IP address. So leave the look-up to fred.
            _ if config.uses_tls() && cfg!(not(any(feature = "tls", feature = "tls-aws-lc"))) => None,
            ServerConfig::Centralized { server } if server.host.parse::<IpAddr>().is_err() => {
                Some(((*server.host).into(), server.port))
            }
            _ => None,
        };
        Addresses {
            name,
            resolver,
            look_up: Mutex::default(),
            unproven: Mutex::default(),
            current: watch::Sender::default(),
        }
    }

    /// Resolves the host name. Returns an empty list for an IP address or a Unix socket.
    pub(crate) async fn find(&self) -> Result<Vec<SocketAddr>, Fault> {
        let Some((host, port)) = &self.name else {
            return Ok(Vec::new());
        };
        let look_up = {
            let mut latest = lock(&self.look_up);
            match latest.as_ref().filter(|latest| latest.peek().is_none()) {
                Some(in_flight) => in_flight.clone(),
                None => latest
                    .insert((self.resolver)(host.clone(), *port).shared())
                    .clone(),
            }
        };
        look_up
            .await
            .map_err(|why| Fault::disconnected(format!("cannot resolve {host}: {why}")))
    }

    /// Returns the first of the `found` addresses that accepts a TCP connection. A single address is returned without a
    /// test, and an empty list gives `None`.
    pub(crate) async fn choose(&self, found: Vec<SocketAddr>) -> Result<Option<SocketAddr>, Fault> {
        if found.len() < 2 {
            return Ok(found.first().copied());
        }
        let order = attempt_order(&found, *lock(&self.unproven));
        let chosen = race(&order, |address| {
            TcpStream::connect(address).map(|stream| stream.map(drop))
        })
        .await;
        let chosen = chosen.map_err(Fault::disconnected)?;
        *lock(&self.unproven) = Some(chosen);
        Ok(Some(chosen))
    }

    /// Resolves the host name, and chooses one of its addresses. `None` for an IP address or a Unix socket.
    pub(crate) async fn resolve(&self) -> Result<Option<SocketAddr>, Fault> {
        self.choose(self.find().await?).await
    }

    /// Returns whether the host name still resolves to the connected address, `peer`. Also `true` if there is no host name,
    /// or if the look-up fails.
    pub(crate) async fn still_leads_to(&self, peer: Option<SocketAddr>) -> bool {
        match (peer, self.find().await) {
            (Some(peer), Ok(found)) => found.is_empty() || found.contains(&peer),
            _ => true,
        }
    }

    /// Waits until the host name stops resolving to `peer`, and returns its new addresses. Looks the name up at random
    /// intervals of 0.5 to 1 `period`. Never completes if there is no host name.
    pub(crate) async fn moved(&self, peer: Option<SocketAddr>, period: Duration) -> Vec<SocketAddr> {
        let (Some(peer), Some((host, _))) = (peer, &self.name) else {
            return std::future::pending().await;
        };
        let mut has_logged_failure = false;
        loop {
            sleep(period.mul_f64(1.0 - fastrand::f64() / 2.0)).await;
            match self.find().await {
                Ok(found) if !found.contains(&peer) => return found,
                Ok(_) => has_logged_failure = false,
                Err(fault) if !has_logged_failure => {
                    has_logged_failure = true;
                    tracing::debug!(target: LOG_TARGET, name = &**host, %peer, %fault, "name not resolved: the connection is kept");
                }
                Err(_) => {}
            }
        }
    }

    /// Records the address of the connection for lock requests. `None` while there is no connection.
    pub(crate) fn set_current(&self, peer: Option<SocketAddr>) {
        if peer.is_some() {
            *lock(&self.unproven) = None;
        }
        self.current.send_replace(peer);
    }

    /// Returns the address of the connection for lock requests. `None` without a connection, or without a host name.
    pub(crate) fn current(&self) -> Option<SocketAddr> {
        *self.current.borrow()
    }

    /// Completes once the connection for lock requests goes to an address other than `peer`.
    pub(crate) async fn wait_until_elsewhere(&self, peer: Option<SocketAddr>) {
        let mut current = self.current.subscribe();
        // Waiting cannot fail: `self` owns the sender.
        let _ = current
            .wait_for(|current| current.is_some() && *current != peer)
            .await;
    }
}

/// Returns `config` with the host name replaced by `address`. TLS still verifies the certificate against the host name.
pub(crate) fn pinned(config: &Config, address: Option<SocketAddr>) -> Config {
    let mut config = config.clone();
    if let (Some(address), ServerConfig::Centralized { server }) = (address, &mut config.server) {
        #[cfg(any(feature = "tls", feature = "tls-aws-lc"))]
        server.tls_server_name.get_or_insert(server.host.clone());
        // Format the whole socket address: unlike `address.ip()`, it keeps the scope ID of a link-local IPv6 address.
        let text = address.to_string();
        let host = text.rsplit_once(':').map_or(&*text, |(host, _)| host);
        server.host = host.trim_matches(['[', ']']).into();
        server.port = address.port();
    }
    config
}

fn look_up(host: Arc<str>, port: u16) -> BoxFuture<'static, LookUpResult> {
    let resolved = on_a_thread(move || (&*host, port).to_socket_addrs().map(Iterator::collect::<Vec<_>>));
    Box::pin(async {
        match resolved.await? {
            Ok(found) if found.is_empty() => Err("the name has no IP address".into()),
            Ok(found) => Ok(found),
            Err(error) => Err(error.to_string().into()),
        }
    })
}

/// Sorts the addresses for connection attempts. Keeps the resolver's order (RFC 6724), but alternates between IPv6 and
/// IPv4, and moves `last` to the end.
fn attempt_order(found: &[SocketAddr], last: Option<SocketAddr>) -> Vec<SocketAddr> {
    let (first, second): (Vec<SocketAddr>, Vec<SocketAddr>) = found
        .iter()
        .partition(|address| address.is_ipv6() == found[0].is_ipv6());
    let turns = (0..found.len()).flat_map(|turn| [first.get(turn), second.get(turn)]);
    let mut order: Vec<SocketAddr> = turns.flatten().copied().collect();
    order.sort_by_key(|address| Some(*address) == last);
    order
}

/// Returns the first address that accepts a connection, or the errors of all addresses. Starts the next attempt when an
/// attempt fails, or after `CONNECTION_ATTEMPT_DELAY`.
async fn race<F>(addresses: &[SocketAddr], connect: impl Fn(SocketAddr) -> F) -> Result<SocketAddr, String>
where
    F: Future<Output = io::Result<()>>,
{
    let attempt = |address: &SocketAddr| {
        let address = *address;
        let connected = connect(address);
        async move { (address, connected.await) }
    };
    let mut waiting = addresses.iter();
    let mut attempts: FuturesUnordered<_> = waiting.next().map(attempt).into_iter().collect();
    let mut errors = Vec::new();
    loop {
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some((address, Ok(()))) => return Ok(address),
                Some((address, Err(error))) => errors.push(format!("{address}: {error}")),
                None => return Err(errors.join("; ")),
            },
            () = sleep(CONNECTION_ATTEMPT_DELAY), if waiting.len() > 0 => {}
        }
        attempts.extend(waiting.next().map(attempt));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use fred::types::config::Server;
    use tokio::time::{Instant, timeout};

    use super::*;

    const PERIOD: Duration = Duration::from_secs(5);

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn config(host: &str) -> Config {
        Config {
            server: ServerConfig::Centralized {
                server: Server::new(host, 7),
            },
            ..Config::default()
        }
    }

    /// Returns a resolver for the host "name" whose look-ups return `answers` and then hang, and a counter of its
    /// look-ups.
    fn answered(answers: Vec<LookUpResult>) -> (Addresses, Arc<AtomicUsize>) {
        let answers = Mutex::new(VecDeque::from(answers));
        let asked = Arc::new(AtomicUsize::new(0));
        let count = asked.clone();
        let resolver = move |_: Arc<str>, _| -> BoxFuture<'static, LookUpResult> {
            count.fetch_add(1, Relaxed);
            match lock(&answers).pop_front() {
                Some(answer) => std::future::ready(answer).boxed(),
                None => std::future::pending().boxed(),
            }
        };
        let addresses = Addresses::resolved_by(Box::new(resolver), &config("name"));
        (addresses, asked)
    }

    /// Races mock connections to three addresses; an outcome of `None` hangs. Returns the result, and when each attempt
    /// began.
    async fn raced(
        outcomes: [Option<io::Result<()>>; 3],
    ) -> (Result<SocketAddr, String>, Vec<(u8, Duration)>) {
        let start = Instant::now();
        let outcomes = Mutex::new(VecDeque::from(outcomes));
        let attempts = Mutex::default();
        let addresses = [at("10.0.0.1:7"), at("10.0.0.2:7"), at("10.0.0.3:7")];
        let connect = |address: SocketAddr| {
            let IpAddr::V4(ip) = address.ip() else {
                panic!("{address}")
            };
            let begin: &Mutex<Vec<(u8, Duration)>> = &attempts;
            lock(begin).push((ip.octets()[3], start.elapsed()));
            match lock(&outcomes).pop_front().unwrap() {
                Some(outcome) => std::future::ready(outcome).boxed(),
                None => std::future::pending().boxed(),
            }
        };
        let outcome = race(&addresses, connect).await;
        (outcome, attempts.into_inner().unwrap())
    }

    fn refused() -> Option<io::Result<()>> {
        Some(Err(io::ErrorKind::ConnectionRefused.into()))
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_attempt_delays_next() {
        let (outcome, attempts) = raced([None, None, Some(Ok(()))]).await;
        assert_eq!(outcome, Ok(at("10.0.0.3:7")));
        assert_eq!(
            attempts,
            [
                (1, Duration::ZERO),
                (2, CONNECTION_ATTEMPT_DELAY),
                (3, 2 * CONNECTION_ATTEMPT_DELAY)
            ]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn refused_attempt_starts_next() {
        let (outcome, attempts) = raced([refused(), Some(Ok(())), None]).await;
        assert_eq!(outcome, Ok(at("10.0.0.2:7")));
        assert_eq!(attempts, [(1, Duration::ZERO), (2, Duration::ZERO)]);
    }

    #[tokio::test(start_paused = true)]
    async fn error_lists_all_addresses() {
        let (outcome, _) = raced([refused(), refused(), refused()]).await;
        assert_eq!(
            outcome.unwrap_err(),
            "10.0.0.1:7: connection refused; 10.0.0.2:7: connection refused; 10.0.0.3:7: connection refused"
        );
    }

    #[test]
    fn families_alternate_and_unproven_is_last() {
        let found = ["[::1]:7", "[::2]:7", "[::3]:7", "10.0.0.1:7"].map(at);
        assert_eq!(
            attempt_order(&found, None),
            ["[::1]:7", "10.0.0.1:7", "[::2]:7", "[::3]:7"].map(at)
        );
        let last = attempt_order(&found, Some(found[0]));
        assert_eq!(last, ["10.0.0.1:7", "[::2]:7", "[::3]:7", "[::1]:7"].map(at));
    }

    #[tokio::test(start_paused = true)]
    async fn periodic_look_up_detects_move() {
        let a = at("10.0.0.1:7");
        let b = at("10.0.0.2:7");
        let (addresses, asked) = answered(vec![
            Ok(vec![a]),
            Err("no answer".into()),
            Ok(vec![b, a]),
            Ok(vec![b]),
        ]);
        let start = Instant::now();
        assert_eq!(addresses.moved(Some(a), PERIOD).await, [b]);
        assert_eq!(asked.load(Relaxed), 4);
        let periods = start.elapsed().div_duration_f64(PERIOD);
        assert!((2.0..=4.0).contains(&periods), "{periods}");
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_look_up_is_shared() {
        let (addresses, asked) = answered(Vec::new());
        for _ in 0..3 {
            timeout(PERIOD, addresses.find()).await.unwrap_err();
        }
        assert_eq!(asked.load(Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn ips_and_sockets_are_not_resolved() {
        let path = "/run/redis.sock".into();
        let socket = Config {
            server: ServerConfig::Unix { path },
            ..Config::default()
        };
        for config in [config("10.0.0.1"), config("::1"), socket] {
            let unused = |_, _| -> BoxFuture<'static, LookUpResult> { panic!("resolved") };
            let addresses = Addresses::resolved_by(Box::new(unused), &config);
            assert_eq!(addresses.find().await, Ok(Vec::new()));
            assert_eq!(addresses.choose(Vec::new()).await, Ok(None));
            let hours = Duration::from_secs(10_000);
            timeout(hours, addresses.moved(None, PERIOD)).await.unwrap_err();
        }
    }

    #[test]
    fn pinning_keeps_tls_server_name() {
        let mut config = config("name");
        for (address, host) in [("10.0.0.1:8", "10.0.0.1"), ("[fe80::1%2]:8", "fe80::1%2")] {
            let ServerConfig::Centralized { server } = pinned(&config, Some(at(address))).server else {
                panic!("not one server")
            };
            assert_eq!((&*server.host, server.port), (host, 8));
            #[cfg(any(feature = "tls", feature = "tls-aws-lc"))]
            assert_eq!(server.tls_server_name.as_deref(), Some("name"));
        }
        config.username = Some("user".into());
        assert_eq!(pinned(&config, None), config);
    }
}
