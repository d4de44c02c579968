//! Makes a user's [`Node`] a voter, and a user's [`Connector`] the source of such voters.

use std::fmt;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::call::Call;
use super::node::{Connector, Node};
use super::reply::outcome_of;
use super::request::Request;
use crate::node::{
    Admin, ClientId, ClientInfo, Counter, Fault, KeyState, Listener, Listening, NodeState, Reply,
};
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::restart_guard::Window;
use crate::request::{
    self, Answer, Baseline, Delivery, Inspect, NodeHealth, NodeSet, Nodes, Responder, Voter,
};
use crate::sys::mutex::lock;
use crate::sys::runtime::Runtime;
use crate::sys::timer::sleep_until;

/// How often a wait reads the state of nodes that cannot signal a change.
const REFRESH: Duration = Duration::from_millis(50);

type Pending<T> = BoxFuture<'static, Result<T, Fault>>;

/// Returns the set that begins with these nodes. After a change of the set, its nodes come from `connector`.
pub(crate) fn node_set(
    nodes: Vec<Arc<dyn Node>>,
    connector: Arc<dyn Connector>,
    runtime: Runtime,
) -> NodeSet {
    let connector = CustomConnector::new(connector, runtime);
    let voters = nodes.into_iter().map(|node| connector.voter(node)).collect();
    NodeSet::new(Nodes::initial(voters), connector)
}

pub(super) struct CustomConnector {
    connector: Arc<dyn Connector>,
    runtime: Runtime,
    /// A node keeps its voter, because the library tells nodes apart by their voters' addresses.
    voters: Mutex<Vec<Weak<CustomNode>>>,
}

impl CustomConnector {
    pub(super) fn new(connector: Arc<dyn Connector>, runtime: Runtime) -> Arc<CustomConnector> {
        Arc::new(CustomConnector {
            connector,
            runtime,
            voters: Mutex::default(),
        })
    }

    fn voter(&self, node: Arc<dyn Node>) -> Arc<dyn Voter> {
        let mut voters = lock(&self.voters);
        voters.retain(|voter| voter.strong_count() > 0);
        let mut known = voters.iter().filter_map(Weak::upgrade);
        if let Some(voter) = known.find(|voter| Arc::ptr_eq(&voter.node, &node)) {
            return voter;
        }
        let voter = Arc::new(CustomNode {
            node,
            runtime: self.runtime.clone(),
            is_monitored: self.connector.health_changed().is_some(),
        });
        voters.push(Arc::downgrade(&voter));
        voter
    }
}

impl request::Connector for CustomConnector {
    fn connect(&self, addresses: &[Arc<str>], view: &Arc<AgreedView>) -> Vec<Arc<dyn Voter>> {
        let nodes = self.connector.connect(addresses, view);
        nodes.into_iter().map(|node| self.voter(node)).collect()
    }

    fn health_changed(&self) -> BoxFuture<'static, ()> {
        let refresh = || sleep_until(&self.runtime, Instant::now() + REFRESH).boxed();
        self.connector.health_changed().unwrap_or_else(refresh)
    }

    fn window(&self) -> Option<Window> {
        self.connector.window()
    }

    fn fails_over(&self) -> bool {
        self.connector.fails_over()
    }

    fn was_used(&self) -> bool {
        self.connector.was_used()
    }

    fn leave(&self) -> BoxFuture<'static, ()> {
        self.connector.leave()
    }
}

#[derive(Clone)]
struct CustomNode {
    node: Arc<dyn Node>,
    /// `Node::call` is promised a tokio runtime, but callers may have none (T6).
    runtime: Runtime,
    /// A node whose connector signals no changes may call itself up whatever happens.
    is_monitored: bool,
}

impl fmt::Debug for CustomNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}

impl CustomNode {
    fn call(&self, responder: &Responder, is_resent: bool) -> Pending<Reply> {
        let _entered = self.runtime.enter();
        let request = Request {
            is_resent,
            ..Request::of(responder.request().clone())
        };
        self.node.call(request, responder.timeout)
    }

    /// Sends the request, and returns a future of the answer. The future drops the node's own at the timeout.
    fn ask(&self, mut responder: Responder) -> BoxFuture<'static, (Responder, Answer)> {
        let (this, connection) = (self.clone(), self.node.connection());
        let (made, after) = (responder.made, responder.timeout);
        let first = self.call(&responder, false);
        async move {
            let replied = timeout_at(made + after, async {
                let reply = first.await;
                if let Err(fault) = &reply
                    && connection.is_some()
                    && connection < this.node.connection()
                    && matches!(this.node.status(), NodeState::Up { .. })
                    && responder.prepare_resend(fault)
                {
                    return this.call(&responder, true).await;
                }
                reply
            })
            .await;
            let answer = if let Ok(reply) = replied {
                reply.and_then(|reply| outcome_of(reply, responder.request()))
            } else {
                // The caller's own timer comes first, so that it sees a silent node (T3).
                yield_now().await;
                Err(Fault::Timeout { after })
            };
            (responder, answer)
        }
        .boxed()
    }
}

impl Voter for CustomNode {
    fn name(&self) -> &Arc<str> {
        self.node.name()
    }

    fn submit(&self, responder: Responder) {
        Call::spawn(&self.runtime, responder, |responder| self.ask(responder));
    }

    fn batch(&self) -> Option<Box<dyn Send + '_>> {
        self.node.batch()
    }

    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        self.node.listen(key, listener)
    }

    fn delivery(&self) -> Delivery {
        Delivery {
            connection: self.node.connection(),
            late_by: self.node.late_by(),
            capacity: None,
        }
    }

    fn baseline(&self) -> Baseline {
        Baseline {
            clock_advanced: self.node.clock_advanced(),
            epoch: self.node.epoch(),
        }
    }

    fn clock(&self) -> Option<u64> {
        self.node.clock()
    }

    fn incarnation(&self) -> Option<IncarnationId> {
        self.node.memory()
    }

    fn health(&self, guard: Option<Duration>) -> NodeHealth {
        NodeHealth {
            is_recovering: self.node.is_recovering(),
            is_monitored: self.is_monitored,
            name: self.name().clone(),
            state: self.node.status(),
            left_out: self.node.left_out(guard),
        }
    }

    fn admin(&self) -> &dyn Admin {
        self.node.admin()
    }
}

impl Inspect for CustomNode {
    fn inspect(&self, keys: Arc<[Arc<str>]>) -> Pending<Vec<KeyState>> {
        self.node.inspect(keys)
    }

    fn counter(&self, key: &Arc<str>) -> Pending<Option<Counter>> {
        let read = self.node.inspect(Arc::from([key.clone()]));
        read.map(|read| match read {
            // The node implements no reads, so no retry would help. The nodes' clocks alone then limit a
            // token.
            Err(fault) if fault == Fault::not_inspectable() => Ok(None),
            read => read.map(|states| states.first()?.counter),
        })
        .boxed()
    }

    fn client_info(&self, client: ClientId) -> Pending<Option<ClientInfo>> {
        self.node.client_info(client)
    }

    fn keep_client_info(&self, client: ClientId, ttl: Duration) -> Pending<()> {
        self.node.keep_client_info(client, ttl)
    }
}
