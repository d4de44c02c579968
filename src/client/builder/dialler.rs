//! Opens the connections to one partition's nodes, either when the client connects or when it first uses that
//! partition.

use std::sync::Arc;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::quorum_wait::wait_for_quorum;
use crate::change::AgreedView;
use crate::error::ConnectError;
use crate::redis::{AddressBook, RedisConnector, Settings, SharedBySlots};
use crate::request::context::{Connecting, Context};
use crate::request::{Connector, NodeSet, Nodes};
use crate::sys::clock::Clock;
use crate::sys::runtime::Runtime;

/// The addresses and settings that a client keeps in order to connect to any of its partitions.
pub(super) struct Dialler {
    /// The node addresses of each partition.
    pub(super) books: Vec<AddressBook>,
    pub(super) settings: Settings,
    pub(super) shared: SharedBySlots,
    pub(super) runtime: Runtime,
    pub(super) clock: Clock,
    pub(super) closed: CancellationToken,
}

impl Dialler {
    /// Starts connecting to a partition's nodes in the background. Returns the node set, and a future that waits until
    /// a quorum is connected.
    pub(super) fn dial(
        &self,
        partition: usize,
    ) -> (
        Arc<NodeSet>,
        impl Future<Output = Result<(), ConnectError>> + Send + use<>,
    ) {
        let book = self.books[partition].clone();
        let settings = self.settings.clone();
        let runtime = self.runtime.clone();
        let view = Arc::new(AgreedView::initial(book.own_list().into_iter()));
        let shared = self.shared.clone();
        let closed = self.closed.clone();
        let connector = Arc::new(RedisConnector::new(
            book,
            settings.clone(),
            shared,
            &runtime,
            &self.clock,
            closed,
        ));
        let nodes = Nodes::initial(connector.connect(&view.members(), &view));
        let set = Arc::new(NodeSet::new(nodes, connector.clone()));
        connector.start_heartbeats(Arc::downgrade(&set));
        let watched = set.clone();
        let quorum = async move {
            let started = Instant::now();
            loop {
                let nodes = watched.current();
                tokio::select! {
                    biased;
                    () = watched.changed_since(&nodes) => {}
                    waited = wait_for_quorum(&watched, &connector, &nodes, &settings, started, &runtime) => return waited,
                }
            }
        };
        (set, quorum)
    }

    /// Starts connecting to a partition on its first use. `first` is the context of the client's first partition.
    ///
    /// A failure to connect is not reported here: the requests to that partition fail with the nodes' faults.
    pub(super) fn dial_later(&self, partition: usize, first: &Context) -> Context {
        let _entered = self.runtime.enter();
        let (set, quorum) = self.dial(partition);
        let connecting = Connecting::default();
        let context = first.with_set(set, &connecting);
        first.in_background(self.settings.timeout, async move { (quorum.await, connecting) });
        context
    }
}
