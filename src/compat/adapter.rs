//! Makes a user's [`Node`] a voter, and a user's [`Connector`] the source of such voters.

use std::fmt;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use super::node::{Connector, Node};
use super::reply::outcome_of;
use super::request::Request;
use crate::node::inspection::{Note, StoredQueue};
use crate::node::{
    Admin, Agreement, ClientId, ClientInfo, Export, Fault, KeyPage, KeyState, Listener, Listening, MarkPage,
    NodeState, StoredMark, Swap,
};
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::restart_guard::Window;
use crate::request::{self, Baseline, Delivery, Inspect, NodeHealth, Responder, Voter};
use crate::sys::mutex::lock;

type Call<T> = BoxFuture<'static, Result<T, Fault>>;

pub(crate) struct CustomConnector {
    connector: Arc<dyn Connector>,
    runtime: Handle,
    /// A node keeps its voter, because the library tells nodes apart by their voters' addresses.
    voters: Mutex<Vec<Weak<CustomNode>>>,
}

impl CustomConnector {
    pub(crate) fn new(connector: Arc<dyn Connector>, runtime: Handle) -> Arc<CustomConnector> {
        Arc::new(CustomConnector {
            connector,
            runtime,
            voters: Mutex::default(),
        })
    }

    pub(crate) fn voter(&self, node: Arc<dyn Node>) -> Arc<dyn Voter> {
        let mut voters = lock(&self.voters);
        voters.retain(|voter| voter.strong_count() > 0);
        let mut known = voters.iter().filter_map(Weak::upgrade);
        if let Some(voter) = known.find(|voter| Arc::ptr_eq(&voter.node, &node)) {
            return voter;
        }
        let voter = Arc::new(CustomNode {
            node,
            runtime: self.runtime.clone(),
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

    fn health_changed(&self) -> Option<BoxFuture<'static, ()>> {
        self.connector.health_changed()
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
    runtime: Handle,
}

impl fmt::Debug for CustomNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}

impl CustomNode {
    fn call(&self, responder: &Responder, is_resent: bool) -> Call<crate::node::Reply> {
        let _entered = self.runtime.enter();
        let request = Request {
            is_resent,
            ..Request::of(responder.request().clone())
        };
        self.node.call(request, responder.timeout)
    }
}

impl Voter for CustomNode {
    fn name(&self) -> &Arc<str> {
        self.node.name()
    }

    fn submit(&self, mut responder: Responder) -> Option<BoxFuture<'static, ()>> {
        let (this, connection) = (self.clone(), self.node.connection());
        let first = self.call(&responder, false);
        Some(Box::pin(async move {
            let mut reply = first.await;
            if let Err(fault) = &reply
                && connection.is_some()
                && connection < this.node.connection()
                && matches!(this.node.status(), NodeState::Up { .. })
                && responder.prepare_resend(fault)
            {
                reply = this.call(&responder, true).await;
            }
            let answer = reply.and_then(|reply| outcome_of(reply, responder.request()));
            responder.answer(answer);
        }))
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
            name: self.name().clone(),
            state: self.node.status(),
            left_out: self.node.left_out(guard),
        }
    }

    #[allow(deprecated)]
    fn reconnection(&self) -> Option<BoxFuture<'static, ()>> {
        self.node.overdue()
    }

    fn admin(&self) -> &dyn Admin {
        self
    }
}

impl Inspect for CustomNode {
    fn inspect(&self, keys: Arc<[Arc<str>]>) -> Call<Vec<KeyState>> {
        self.node.inspect(keys)
    }

    fn client_info(&self, client: ClientId) -> Call<Option<ClientInfo>> {
        self.node.client_info(client)
    }

    fn keep_client_info(&self, client: ClientId, ttl: Duration) -> Call<()> {
        self.node.keep_client_info(client, ttl)
    }
}

/// Goes through the deprecated methods of [`Node`], which a node may override instead of [`Node::admin`].
#[allow(deprecated)]
impl Admin for CustomNode {
    fn has_all(&self, keys: &[Arc<str>]) -> Call<bool> {
        self.node.admin().has_all(keys)
    }

    fn queues(&self, keys: &[Arc<str>]) -> Call<Vec<StoredQueue>> {
        self.node.admin().queues(keys)
    }

    fn store_note(&self, key: &Arc<str>, note: &Note) -> Call<()> {
        self.node.admin().store_note(key, note)
    }

    fn scan(&self, pattern: &str, from: u64) -> Call<KeyPage> {
        self.node.scan(pattern, from)
    }

    fn marks(&self, key: Arc<str>, from: u64) -> Call<MarkPage> {
        self.node.admin().marks(key, from)
    }

    fn delete_mark(&self, key: Arc<str>, name: Arc<str>) -> Call<bool> {
        self.node.admin().delete_mark(key, name)
    }

    fn delete_counter(&self, key: Arc<str>, least: u64) -> Call<bool> {
        self.node.delete_counter(key, least)
    }

    fn check_address(&self) -> Call<()> {
        self.node.admin().check_address()
    }

    fn check_write(&self) -> Call<Duration> {
        self.node.check_write()
    }

    fn store_window(&self, window: Window) -> Call<()> {
        self.node.store_window(window)
    }

    fn shorten_registrations(&self, longest: Duration) -> Call<()> {
        self.node.shorten_registrations(longest)
    }

    fn has_held_lock(&self, client: ClientId) -> Call<bool> {
        self.node.admin().has_held_lock(client)
    }

    fn was_used_before_guard(&self) -> Call<bool> {
        self.node.admin().was_used_before_guard()
    }

    fn declare_new(&self) -> Call<()> {
        self.node.declare_new()
    }

    fn agreement(&self, swap: Option<Swap>) -> Call<Agreement> {
        self.node.agreement(swap)
    }

    fn export(&self, incarnation: IncarnationId, from: u64) -> Call<Export> {
        self.node.export(incarnation, from)
    }

    fn import(&self, incarnation: IncarnationId, marks: Vec<StoredMark>) -> Call<()> {
        self.node.import(incarnation, marks)
    }
}
