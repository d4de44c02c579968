//! Resolves a node's host name, chooses one of its addresses, and detects when the name moves to another server.
//!
//! A name's addresses are raced (RFC 8305, "Happy Eyeballs") for one that accepts connections. While connected, a client
//! resolves the name periodically, because all clients must leave a server that the name has left (M3). IP addresses
//! and Unix sockets are used as they are.
//!
//! While DNS fails or hangs, the address of the last working connection stands in for the name (T8).

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, Shared};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::blocking::on_a_thread;
pub(crate) use super::config::HostAndPort;
use super::config::{Config, TcpServer};
use super::hedge::hedge;
use super::precautions::Precautions;
use super::socket::Connection;
use super::socket_error;
use super::stage::Stage;
use crate::node::{Fault, Reason};
use crate::protocol::timeouts::{CONNECTION_ATTEMPT_DELAY, LOOK_UP_RETRY_DELAY};
use crate::sys::log;
use crate::sys::mutex::lock;
use crate::sys::runtime;

const LOG_TARGET: &str = "quorlock::redis";

type LookUp = Shared<BoxFuture<'static, LookUpResult>>;
type Resolver = dyn Fn(Arc<str>, u16) -> BoxFuture<'static, LookUpResult> + Send + Sync;
/// At least one address, or the reason why the lookup failed.
type LookUpResult = Result<Vec<SocketAddr>, Arc<str>>;

/// Returns the addresses of a host name in a simulation.
#[cfg(feature = "simulation")]
pub(crate) type Resolve = Box<dyn Fn(&str) -> Vec<IpAddr>>;

#[cfg(feature = "simulation")]
thread_local! {
    /// If set, this thread asks no DNS server.
    pub(crate) static RESOLVE: std::cell::RefCell<Option<Resolve>> = const { std::cell::RefCell::new(None) };
}

/// Formats an address as `host:port`, with brackets around an IPv6 address.
pub(crate) fn shown((host, port): &HostAndPort) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// The address to connect to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    /// `None` for an IP address or a Unix socket.
    pub(crate) peer: Option<SocketAddr>,
    /// Set if `peer` is only the name's last address, and says why. The caller must then accept only the server that was there before.
    pub(crate) fallback: Option<String>,
}

/// The DNS state of one host name: the lookup in flight, and the address in use.
pub(crate) struct Addresses {
    /// The host name and the port. `None` for an IP address or a Unix socket, which need no lookup.
    name: Option<HostAndPort>,
    resolver: Arc<Resolver>,
    /// The latest lookup, and its start. Callers share it while it is in flight, so a hanging DNS server does not pile up threads.
    look_up: Mutex<Option<(LookUp, Instant)>>,
    /// The result of the latest successful lookup.
    last_found: Arc<Mutex<Vec<SocketAddr>>>,
    /// The address of the latest working connection.
    last_used: Mutex<Option<SocketAddr>>,
    /// The address that was chosen last, until `set_last_used` reports a working connection. The next choice tries the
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
        let named = config
            .tcp_server()
            .filter(|server| server.host.parse::<IpAddr>().is_err());
        Addresses {
            name: named.map(TcpServer::address),
            resolver: resolver.into(),
            look_up: Mutex::default(),
            last_found: Arc::default(),
            last_used: Mutex::default(),
            unproven: Mutex::default(),
            current: watch::Sender::default(),
        }
    }

    /// Returns whether `other` has the same host name and port.
    pub(crate) fn has_name_of(&self, other: &Addresses) -> bool {
        self.name == other.name
    }

    /// Resolves the host name. Returns an empty list for an IP address or a Unix socket.
    pub(crate) async fn find(&self) -> Result<Vec<SocketAddr>, Fault> {
        self.find_within(None).await.map_err(Fault::disconnected)
    }

    /// As `find`, but gives up once the lookup is older than `max_wait`. So a lookup that is known to hang delays nobody.
    async fn find_within(&self, max_wait: Option<Duration>) -> Result<Vec<SocketAddr>, String> {
        let Some(name) = &self.name else {
            return Ok(Vec::new());
        };
        Stage::Resolving.enter();
        let (look_up, started) = {
            let mut latest = lock(&self.look_up);
            match latest.as_ref().filter(|(latest, _)| latest.peek().is_none()) {
                Some(in_flight) => in_flight.clone(),
                None => latest.insert((self.start_look_up(name), Instant::now())).clone(),
            }
        };
        let found = match max_wait {
            Some(max_wait) => timeout_at(started + max_wait, look_up).await,
            None => Ok(look_up.await),
        };
        let found = found.unwrap_or_else(|_| Err("DNS has not answered yet".into()));
        found.map_err(|why| format!("cannot resolve {}: {why}", name.0))
    }

    fn start_look_up(&self, (host, port): &HostAndPort) -> LookUp {
        let (resolver, host, port) = (self.resolver.clone(), host.clone(), *port);
        let last_found = self.last_found.clone();
        let look_up = async move {
            let query = || async { resolver(host.clone(), port).await };
            let found = hedge(query(), LOOK_UP_RETRY_DELAY, query()).await?;
            lock(&last_found).clone_from(&found);
            Ok(found)
        };
        let look_up = look_up.boxed().shared();
        // The lookup must end even if its callers give up. A much later caller would otherwise take its result for new.
        runtime::spawn(look_up.clone());
        look_up
    }

    /// Returns the first of the `found` addresses that accepts a TCP connection. A single address is returned without a
    /// test, and an empty list gives `None`.
    pub(crate) async fn choose(&self, found: Vec<SocketAddr>) -> Result<Option<SocketAddr>, Fault> {
        if found.len() < 2 {
            return Ok(found.first().copied());
        }
        Stage::Connecting.enter();
        let order = attempt_order(&found, *lock(&self.unproven));
        let chosen = race(&order, try_connecting).await.map_err(Fault::disconnected)?;
        *lock(&self.unproven) = Some(chosen);
        Ok(Some(chosen))
    }

    /// Opens a connection to the chosen address, `peer`. If that address drops the connection, chooses once more,
    /// because a port forwarder may accept connections on an address that leads to no server. Updates `peer`
    /// if the second address answers.
    pub(crate) async fn open(
        &self,
        config: &Config,
        precautions: &Precautions,
        peer: &mut Option<SocketAddr>,
        client_name: &str,
    ) -> Result<Connection, Fault> {
        let is_dropped =
            |opened: &Result<Connection, Fault>| matches!(opened, Err(Fault::Disconnected { .. }));
        let first = precautions.open(config, *peer, client_name).await;
        if is_dropped(&first)
            && let Ok(next @ Some(_)) = self.choose(self.last_found()).await
            && next != *peer
        {
            let second = precautions.open(config, next, client_name).await;
            if !is_dropped(&second) {
                *peer = next;
                return second;
            }
        }
        first
    }

    /// Returns the addresses of the latest successful lookup.
    pub(crate) fn last_found(&self) -> Vec<SocketAddr> {
        lock(&self.last_found).clone()
    }

    /// Returns the address of the last working connection.
    pub(crate) fn last_used(&self) -> Option<SocketAddr> {
        *lock(&self.last_used)
    }

    /// Resolves the host name, and chooses one of its addresses. If the lookup fails or outlasts `max_wait`, falls back on the address
    /// of the last working connection, unless the name is known to have left that address.
    pub(crate) async fn resolve(&self, max_wait: Duration) -> Result<Choice, Fault> {
        let last_used = self
            .last_used()
            .filter(|address| lock(&self.last_found).contains(address));
        match (self.find_within(last_used.map(|_| max_wait)).await, last_used) {
            (Ok(found), _) => Ok(Choice {
                peer: self.choose(found).await?,
                fallback: None,
            }),
            (Err(why), Some(address)) => Ok(Choice {
                peer: Some(address),
                fallback: Some(format!("{why}; its last address {address}")),
            }),
            (Err(why), None) => Err(Fault::disconnected(why)),
        }
    }

    /// Records the address of a working connection.
    pub(crate) fn set_last_used(&self, peer: Option<SocketAddr>) {
        *lock(&self.unproven) = None;
        *lock(&self.last_used) = peer;
    }

    /// Ends the fallback, because another server has the last address. Returns the fault of the attempt that has found that server.
    pub(crate) fn reject_fallback(&self) -> Fault {
        *lock(&self.last_used) = None;
        Fault::disconnected("another server answers there")
    }

    /// Returns whether the host name still resolves to the connected address, `peer`. Also `true` if there is no host name,
    /// or if the lookup fails or outlasts `max_wait`.
    pub(crate) async fn still_leads_to(&self, peer: Option<SocketAddr>, max_wait: Duration) -> bool {
        match (peer, self.find_within(Some(max_wait)).await) {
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
                    log::debug!(target: LOG_TARGET, name = &**host, %peer, %fault, "name not resolved: the connection is kept");
                }
                Err(_) => {}
            }
        }
    }

    /// Records the address of the connection for lock requests. `None` while there is no connection.
    pub(crate) fn set_current(&self, peer: Option<SocketAddr>) {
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

async fn try_connecting(address: SocketAddr) -> io::Result<()> {
    // A simulated address accepts every connection, and fails only afterwards.
    #[cfg(feature = "simulation")]
    if RESOLVE.with_borrow(Option::is_some) {
        return Ok(());
    }
    TcpStream::connect(address).await.map(drop)
}

fn look_up(host: Arc<str>, port: u16) -> BoxFuture<'static, LookUpResult> {
    #[cfg(feature = "simulation")]
    if let Some(found) = RESOLVE.with_borrow(|resolve| Some(resolve.as_ref()?(&host))) {
        let found = Vec::from_iter(found.into_iter().map(|ip| SocketAddr::new(ip, port)));
        let found = Some(found).filter(|found| !found.is_empty());
        return std::future::ready(found.ok_or_else(|| "no such name".into())).boxed();
    }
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
async fn race<F>(addresses: &[SocketAddr], connect: impl Fn(SocketAddr) -> F) -> Result<SocketAddr, Reason>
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
                Some((address, Err(error))) => errors.push((address, error)),
                None => return Err(socket_error::describe_all(errors)),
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

    use tokio::time::timeout;

    use super::*;
    use crate::redis::wire::config::Location;

    const PERIOD: Duration = Duration::from_secs(5);
    const PATIENCE: Duration = Duration::from_millis(100);

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn config(host: &str) -> Config {
        Config::new(Location::tcp((host.into(), 7)))
    }

    /// Returns a resolver for the host "name" whose lookups return `answers` and then hang, and a counter of its
    /// lookups.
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
    ) -> (Result<SocketAddr, Reason>, Vec<(u8, Duration)>) {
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
            &*outcome.unwrap_err(),
            "10.0.0.1:7: Connection refused; 10.0.0.2:7: Connection refused; 10.0.0.3:7: Connection refused"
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
        assert_eq!(asked.load(Relaxed), 2, "the query, and its one repetition");
    }

    #[tokio::test(start_paused = true)]
    async fn lost_query_is_repeated() {
        let asked = AtomicUsize::new(0);
        let resolver = move |_, _| -> BoxFuture<'static, LookUpResult> {
            let is_lost = asked.fetch_add(1, Relaxed) == 0;
            let time = Duration::from_secs(if is_lost { 5 } else { 0 });
            sleep(time).map(|()| Ok(vec![at("10.0.0.1:7")])).boxed()
        };
        let addresses = Addresses::resolved_by(Box::new(resolver), &config("name"));
        let start = Instant::now();
        assert_eq!(
            addresses.resolve(PATIENCE).await.unwrap().peer,
            Some(at("10.0.0.1:7"))
        );
        assert_eq!(start.elapsed(), LOOK_UP_RETRY_DELAY);
    }

    /// Returns the state of a name that was connected at 10.0.0.1, and then gets these answers.
    async fn used_before(mut answers: Vec<LookUpResult>) -> Addresses {
        answers.insert(0, Ok(vec![at("10.0.0.1:7")]));
        let (addresses, _) = answered(answers);
        addresses.set_last_used(addresses.resolve(PATIENCE).await.unwrap().peer);
        addresses
    }

    #[tokio::test(start_paused = true)]
    async fn last_address_stands_in_for_failing_and_hanging_look_ups() {
        let addresses = used_before(vec![Err("refused".into())]).await;
        let start = Instant::now();
        for elapsed in [Duration::ZERO, PATIENCE, PATIENCE] {
            let choice = addresses.resolve(PATIENCE).await.unwrap();
            assert_eq!(choice.peer, Some(at("10.0.0.1:7")));
            assert!(choice.fallback.is_some());
            assert_eq!(start.elapsed(), elapsed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn address_that_the_name_has_left_is_no_fallback() {
        let addresses = used_before(vec![Ok(vec![at("10.0.0.2:7")]), Err("refused".into())]).await;
        addresses.find().await.unwrap();
        addresses.resolve(PATIENCE).await.unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_look_up_does_not_fail_a_heartbeat() {
        let addresses = used_before(Vec::new()).await;
        let leads = addresses.still_leads_to(Some(at("10.0.0.1:7")), PATIENCE);
        assert_eq!(timeout(2 * PATIENCE, leads).await, Ok(true));
    }

    #[tokio::test(start_paused = true)]
    async fn ips_and_sockets_are_not_resolved() {
        let socket = Config::new(Location::Unix("/run/redis.sock".into()));
        for config in [config("10.0.0.1"), config("::1"), socket] {
            let unused = |_, _| -> BoxFuture<'static, LookUpResult> { panic!("resolved") };
            let addresses = Addresses::resolved_by(Box::new(unused), &config);
            assert_eq!(addresses.find().await, Ok(Vec::new()));
            assert_eq!(addresses.choose(Vec::new()).await, Ok(None));
            let hours = Duration::from_secs(10_000);
            timeout(hours, addresses.moved(None, PERIOD)).await.unwrap_err();
        }
    }
}
