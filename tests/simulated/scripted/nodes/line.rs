//! Simulated connections from clients to servers, with latency.

use std::fmt;
use std::future::{pending, ready};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};
use quorlock::mock::state::Subscription;
use quorlock::simulation::lock_script::Exchange;
use quorlock::simulation::{
    Action, ClientId, ClientInfo, Fault, KeyState, Listener, Listening, Node, Request,
};
use tokio::time::{Instant, sleep};

use super::server::{Distance, Server, Subscriber, micros};
use super::{Answer, Reachable};

impl Reachable for Server {
    fn reach(self: Arc<Self>) -> Arc<dyn Node> {
        Arc::new(Line::to(&self))
    }
}

/// The connection of one client to a server. Requests of one connection arrive in order; those of several need not.
pub(crate) struct Line {
    server: Arc<Server>,
    /// The one-way latency of this client. `None`: the server's.
    distance: Option<Distance>,
    /// When the request that was sent last will arrive at the server.
    last: Mutex<Option<Instant>>,
}

impl Line {
    fn to(server: &Arc<Server>) -> Line {
        Line {
            server: server.clone(),
            distance: None,
            last: Mutex::default(),
        }
    }

    /// Returns a connection with a one-way latency of its own.
    pub(crate) fn at(
        server: &Arc<Server>,
        distance: impl Fn() -> Duration + Send + Sync + 'static,
    ) -> Arc<Line> {
        Arc::new(Line {
            distance: Some(Arc::new(distance)),
            ..Line::to(server)
        })
    }

    fn one_way(&self) -> Duration {
        match &self.distance {
            Some(distance) => distance(),
            None => self.server.latency(),
        }
    }
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.server.fmt(f)
    }
}

impl Node for Line {
    fn name(&self) -> &Arc<str> {
        &self.server.name
    }

    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        let round_trip = self.one_way() + self.one_way();
        let (key, server) = (key.clone(), self.server.clone());
        let subscriber = Subscriber {
            listener: listener.clone(),
            distance: self.distance.clone(),
        };
        let listening = Arc::new(OnceLock::new());
        let subscription = Arc::downgrade(&listening);
        tokio::spawn(async move {
            sleep(round_trip / 2).await;
            // The listener may have been dropped meanwhile.
            if let Some(subscription) = subscription.upgrade() {
                subscription.get_or_init(|| Subscription::new(&server.state, &key, subscriber));
            }
            sleep(round_trip / 2).await;
            let is_mute = server.state().is_cut_off();
            if !is_mute && subscription.strong_count() > 0 {
                listener.subscribed();
            }
        });
        Some(Box::new(listening))
    }

    fn clock(&self) -> Option<u64> {
        u64::try_from(micros()).ok()
    }

    fn call(&self, request: Request, request_timeout: Duration) -> BoxFuture<'static, Answer> {
        let exchange = Exchange {
            request,
            latest: micros() + request_timeout.as_micros() as i64,
        };
        let (there, back) = (self.one_way(), self.one_way());
        // A request never overtakes an earlier one on the same connection (T1).
        let arrival = {
            let mut last = self.last.lock().unwrap();
            let arrival = (Instant::now() + there)
                .max(last.map_or_else(Instant::now, |last| last + Duration::from_micros(1)));
            *last = Some(arrival);
            arrival
        };
        let server = self.server.clone();
        // The server executes the request even if the caller gave up.
        let executed = tokio::spawn(async move {
            tokio::time::sleep_until(arrival).await;
            let (answer, told) = server.execute(&exchange);
            let executed = Instant::now();
            let mut told_at_once = Vec::new();
            for (of, announcement) in told {
                match &of.distance {
                    Some(distance) => drop(tokio::spawn(told_after(distance(), of, announcement))),
                    None => told_at_once.push((of, announcement)),
                }
            }
            tokio::time::sleep_until(executed + back).await;
            for (of, announcement) in told_at_once {
                of.tell(&announcement);
            }
            answer
        });
        Box::pin(async move {
            executed.await.unwrap_or_else(|_| {
                Err(Fault::ConnectionLost {
                    reason: "the simulation ended".into(),
                })
            })
        })
    }
}

async fn told_after(way: Duration, of: Subscriber, announcement: Vec<u8>) {
    sleep(way).await;
    of.tell(&announcement);
}

/// A connection on which some requests are delayed or lost, or reads stall or fail.
pub(crate) struct FaultyLine {
    line: Arc<Line>,
    /// `None` loses the request.
    delay: Box<dyn Fn(Action) -> Option<Duration> + Send + Sync>,
    /// Without it, the node implements no reads.
    read: Option<Box<Read>>,
}

/// Returns what a read that is sent now finds, or `None` if the read stalls.
type Read = dyn Fn() -> Option<Result<KeyState, Fault>> + Send + Sync;

impl FaultyLine {
    pub(crate) fn delaying(
        server: &Arc<Server>,
        delay: impl Fn(Action) -> Duration + Send + Sync + 'static,
    ) -> Arc<FaultyLine> {
        Arc::new(FaultyLine {
            line: Arc::new(Line::to(server)),
            delay: Box::new(move |action| Some(delay(action))),
            read: None,
        })
    }

    pub(crate) fn losing(
        server: &Arc<Server>,
        is_lost: impl Fn(Action) -> bool + Send + Sync + 'static,
    ) -> Arc<FaultyLine> {
        Arc::new(FaultyLine {
            line: Arc::new(Line::to(server)),
            delay: Box::new(move |action| (!is_lost(action)).then_some(Duration::ZERO)),
            read: None,
        })
    }

    pub(crate) fn reading(
        server: &Arc<Server>,
        read: impl Fn() -> Option<Result<KeyState, Fault>> + Send + Sync + 'static,
    ) -> Arc<FaultyLine> {
        Arc::new(FaultyLine {
            line: Arc::new(Line::to(server)),
            delay: Box::new(|_| Some(Duration::ZERO)),
            read: Some(Box::new(read)),
        })
    }

    fn read(&self) -> Option<BoxFuture<'static, Result<KeyState, Fault>>> {
        let found = self.read.as_ref()?();
        Some(found.map_or_else(|| pending().boxed(), |found| ready(found).boxed()))
    }
}

impl fmt::Debug for FaultyLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.line.fmt(f)
    }
}

impl Node for FaultyLine {
    fn name(&self) -> &Arc<str> {
        self.line.name()
    }

    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        self.line.listen(key, listener)
    }

    fn clock(&self) -> Option<u64> {
        self.line.clock()
    }

    fn inspect(&self, keys: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>> {
        match self.read() {
            Some(read) => read.map_ok(|state| vec![state]).boxed(),
            None => self.line.inspect(keys),
        }
    }

    fn client_info(&self, client: ClientId) -> BoxFuture<'static, Result<Option<ClientInfo>, Fault>> {
        match self.read() {
            Some(read) => read.map_ok(|_| Some(ClientInfo::default())).boxed(),
            None => self.line.client_info(client),
        }
    }

    fn call(&self, request: Request, request_timeout: Duration) -> BoxFuture<'static, Answer> {
        let Some(delay) = (self.delay)(request.action) else {
            let reason = "lost".into();
            return Box::pin(ready(Err(Fault::ConnectionLost { reason })));
        };
        if delay.is_zero() {
            return self.line.call(request, request_timeout);
        }
        let line = self.line.clone();
        let called = tokio::spawn(async move {
            sleep(delay).await;
            line.call(request, request_timeout).await
        });
        Box::pin(async move { called.await.unwrap() })
    }
}
