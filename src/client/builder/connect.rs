//! Turns a builder into a client, or into a `Proposer`, which changes the node set.
//!
//! Every way to connect goes through `start`, which validates the settings and opens the connections in the background.
//! The public methods differ only in how they wait for a quorum. Simulations pass their own nodes instead.

use std::collections::HashSet;
use std::future::ready;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio_util::sync::CancellationToken;

use super::RedlockBuilder;
use super::dialler::Dialler;
use super::quorum_wait::missing_quorum;
use crate::change::{Acceptors, Proposer, Times};
use crate::client::Redlock;
use crate::client::partitions::Partitions;
use crate::error::{AcquireError, ConnectError, LossReason};
use crate::lock::lease::rescue::monitor::monitored_leases;
use crate::lock::lease::shared::Leases;
use crate::node::owner::OwnerTokens;
use crate::node::{ClientId, Fault, LocalClient};
use crate::options::{self, ConfigError, MAX_CONNECT_TIMEOUT, MAX_TTL, Purpose, check_count};
use crate::protocol::set::restart_guard::heartbeat_period;
use crate::redis::{
    AddressBook, NodeConfig, RedisConnector, Registrations, Rules, Settings, SharedBySlots, partition_of,
    registrations, this_process,
};
use crate::request::context::{Connecting, Context, Limits};
use crate::request::{self, NodeSet};
use crate::sys::clock::Clock;
use crate::sys::coop::cooperative;
use crate::sys::join::join_all;
use crate::sys::runtime::{Runtime, RuntimeError};
use crate::sys::{log, metrics};

/// Resolves once every partition that is connected at startup has a quorum, or has failed to get one.
type QuorumWait = BoxFuture<'static, Result<(), ConnectError>>;

/// # Connecting
impl RedlockBuilder {
    /// Connects to all nodes. Returns when a quorum is up and every node has answered, or [250 ms](Self::connect_grace)
    /// after the quorum. Nodes that are down join when they come up. If no client has used this list before, slow nodes
    /// get 2.5 s to report a conflicting list, within the timeout. On a cluster, [each partition](Self::for_resources)
    /// needs a quorum.
    ///
    /// A failover or a setup passes through states that look like wrong settings: an address leads to a replica
    /// or to several masters, the sentinels do not know the group, or the cluster has no slots. If only such
    /// states are in the way, the call logs a warning, and waits [as for a node that is down](Self::connect_within).
    /// If that wait has no limit, the call fails after a minute in those states.
    ///
    /// # Errors
    /// * [`ConnectError::Config`]: a setting or URL is invalid.
    /// * [`ConnectError::Misconfigured`]: a node may not vote; it is the same server as another, for instance.
    /// * [`ConnectError::NoQuorum`]: too few nodes came up in time.
    /// * [`ConnectError::OtherNodes`]: other clients use another list of nodes, or the set was changed to unknown nodes.
    /// * [`ConnectError::NoRuntime`], [`ConnectError::IncompleteRuntime`]: there is no tokio runtime, or it lacks timers or I/O.
    ///   (tokio then panics, and the panic is caught.)
    ///
    /// # Cancel safety
    /// Dropping the future closes the connections.
    pub async fn connect(self) -> Result<Redlock, ConnectError> {
        self.connect_boxed().await
    }

    #[inline(never)]
    fn connect_boxed(self) -> BoxFuture<'static, Result<Redlock, ConnectError>> {
        Box::pin(cooperative(async move {
            let check_password_files = self.password_file_check();
            match self.connect_without_quorum().await? {
                (redlock, None) => Ok(redlock),
                (_, Some(error @ ConnectError::NoQuorum { .. })) => {
                    // Only now, because an agent may write the file just after this process has started.
                    check_password_files()?;
                    Err(error)
                }
                (_, Some(error)) => Err(error),
            }
        }))
    }

    /// Connects as [`connect`](Self::connect) does, but keeps the nodes that are up if there is no quorum, or if a node may not vote.
    /// Also returns the error that `connect` would give.
    ///
    /// # Errors
    /// [`ConnectError::Config`], [`ConnectError::NoRuntime`], [`ConnectError::IncompleteRuntime`].
    ///
    /// # Cancel safety
    /// Dropping the future closes the connections.
    pub(crate) async fn connect_without_quorum(
        self,
    ) -> Result<(Redlock, Option<ConnectError>), ConnectError> {
        let (redlock, quorum) = self.start()?;
        Ok((redlock, quorum.await.err()))
    }

    /// Returns a client at once, and connects in the background: for a service that must start while Redis is down. Call it within a
    /// tokio runtime, unless the client has its [`own_thread`](Self::own_thread).
    ///
    /// The first calls wait until a quorum is up, or until so many nodes have refused the connection that no quorum is
    /// possible. If nodes do not answer at all, that takes the [`connect_timeout`](Self::connect_timeout), even for a
    /// call with a shorter limit. If no quorum comes up, a warning is logged. Acquires then fail with
    /// [`AcquireError::NoQuorum`] until enough nodes are reachable.
    ///
    /// A request that is made before any node has answered cannot know the [guard window](crate::docs::design::glossary) that the nodes
    /// [store](Redlock::set_guard_window). If they store one, give the builder the same [`guard_window`](Self::guard_window).
    ///
    /// # Errors
    /// [`ConnectError::Config`], [`ConnectError::NoRuntime`], [`ConnectError::IncompleteRuntime`].
    pub fn connect_lazy(mut self) -> Result<Redlock, ConnectError> {
        self.passing_states_within = Some(Duration::ZERO);
        self.fails_when_refused = true;
        let (redlock, quorum) = self.connect_within(Duration::ZERO).start()?;
        let context = &redlock.inner.context;
        let report = async move {
            if let Err(error) = quorum.await {
                log::warn!(
                    target: module_path!(),
                    "no locks yet, because connecting to a quorum of nodes has failed; still trying in the background: {error}"
                );
            }
        };
        context
            .runtime
            .spawn(context.closed.clone().run_until_cancelled_owned(report));
        Ok(redlock)
    }

    /// Validates the settings, and starts connecting in the background. Returns the client, and a future that waits
    /// for a quorum. The client's calls are blocked until that future has completed or is dropped.
    fn start(mut self) -> Result<(Redlock, QuorumWait), ConnectError> {
        metrics::describe(&LossReason::KINDS, &AcquireError::FAILURES);
        if let Some(in_memory) = self.in_memory.take() {
            let client = self.client();
            let id = client.id;
            let (period, prefix) = (heartbeat_period(self.defaults.own_window()), self.prefix.clone());
            let nodes = |runtime: Runtime| (in_memory.nodes)(client, period, &prefix, &runtime);
            let clock = Clock::new(self.slept.clone()).with_wall_clock(in_memory.wall_clock);
            let redlock = self.with_nodes(nodes, id, clock)?;
            let outage = missing_quorum(&redlock.inner.context.set);
            return Ok((redlock, Box::pin(ready(outage.map_or(Ok(()), Err)))));
        }
        let runtime = self.runtime(Runtime::current_with_io)?;
        let _entered = runtime.enter();
        let (books, settings) = self.node_settings()?;
        self.warn_if_unguarded();
        if self.prefix.is_empty() && books[0].own.iter().any(NodeConfig::is_on_cluster) {
            log::warn!(
                target: "quorlock::prefix",
                "on a cluster, an empty key prefix shares no lock with other libraries, because each key has a slot's hash \
             tag in its name: quorlock and another library can hold one name at once. To share locks, use independent \
             masters. If no other library uses these names, set a key prefix"
            );
        }
        let (count, limits) = (books.len(), self.limits());
        let client = settings.client.id;
        let second_client = self.second_client(&runtime, client);
        let mut dialler = Dialler {
            shared: SharedBySlots::new(&books[0], &settings, self.last_polls),
            books,
            settings,
            runtime: runtime.clone(),
            clock: Clock::new(self.slept),
            closed: CancellationToken::new(),
        };
        // Connect now to the partitions of the resources given to `for_resources`, or to all if none were given.
        let named: HashSet<_> = self
            .first_resources
            .iter()
            .map(|name| partition_of(name, count))
            .collect();
        let numbers: Vec<_> = (0..count)
            .filter(|number| named.is_empty() || named.contains(number))
            .collect();
        let (sets, quorums): (Vec<_>, Vec<_>) = numbers.iter().map(|number| dialler.dial(*number)).unzip();
        // The other partitions connect inside a call, whose caller has not asked to wait.
        dialler.settings.passing_states_within = Duration::ZERO;
        let connecting = Connecting::default();
        let clock = dialler.clock.clone();
        let closed = dialler.closed.clone();
        let first = Context::new(
            runtime.clone(),
            clock,
            closed,
            sets[0].clone(),
            client,
            owner_token_source(client),
            limits,
        );
        let contexts = sets.into_iter().map(|set| first.with_set(set, &connecting));
        let partitions = Partitions::new(
            &self.prefix,
            count,
            numbers.into_iter().zip(contexts).collect(),
            {
                let first = first.clone();
                Box::new(move |number| dialler.dial_later(number, &first))
            },
        );
        let redlock = Redlock::from_parts(
            self.prefix,
            self.defaults.into_client_defaults(),
            first,
            partitions,
            match second_client {
                Some(connect) => monitored_leases(&runtime, connect, self.max_stall),
                None => Arc::new(Leases::new(None, self.max_stall)),
            },
        );
        let quorum = async move {
            let errors = join_all(quorums).await.into_iter().filter_map(Result::err);
            drop(connecting);
            // If several partitions failed, prefer a configuration error to `NoQuorum`: waiting will not fix it.
            let error = errors.min_by_key(|error| matches!(error, ConnectError::NoQuorum { .. }));
            error.map_or(Ok(()), Err)
        };
        Ok((redlock, Box::pin(quorum)))
    }

    /// Validates the settings that apply to every kind of node.
    fn check_settings(&self) -> Result<(), ConfigError> {
        let timeout = self.connect_timeout;
        if timeout.is_zero() || timeout > MAX_CONNECT_TIMEOUT {
            return Err(ConfigError::ConnectTimeout { timeout });
        }
        // The nodes may store a longer window than the client's own.
        let defaults = self.defaults.clone().into_client_defaults();
        defaults.with_purpose(Purpose::NoLease).settings()?;
        options::check_prefix(&self.prefix)?;
        options::check_name(self.name.as_deref())
    }

    fn limits(&self) -> Limits {
        Limits {
            connect_timeout: self.connect_timeout.min(MAX_TTL),
            max_waiting_calls: self.max_waiting_calls,
            only_observes: self.defaults.only_observes,
            is_through_fred: self.carrier.is_some(),
        }
    }

    /// Validates all settings. Returns the node addresses of each partition, and the connection settings that they share.
    pub(crate) fn node_settings(&self) -> Result<(Vec<AddressBook>, Settings), ConfigError> {
        self.check_settings()?;
        let timeout = self.connect_timeout;
        let defaults = self.defaults.clone().into_client_defaults();
        let book = AddressBook {
            own: check_nodes(self.nodes.clone())?,
            spare: self.spare_nodes.iter().cloned().collect::<Result<_, _>>()?,
            follows: self.follows_changes,
        };
        self.check_guard_choice()?;
        let books = book
            .for_client(self.connect_timeout, &self.system_store)?
            .partitions(&self.prefix)?;
        for book in &books {
            options::check_addresses(&book.own_list())?;
        }
        let settings = Settings {
            prefix: (*self.prefix).into(),
            timeout,
            connect_within: self.connect_within.min(MAX_TTL),
            passing_states_within: self
                .passing_states_within
                .unwrap_or(self.connect_within.max(timeout)),
            fails_when_refused: self.fails_when_refused,
            grace: self.connect_grace.min(timeout),
            carrier: self.carrier,
            rules: Rules {
                window: defaults.own_window(),
                is_window_set: defaults.guard_window.is_some(),
                longest_lease_ttl: defaults.longest_lease_ttl(),
                is_guarded: defaults.restart_guard,
                accepts_eviction: self.accepts_eviction,
                eviction_advice: self.eviction_advice,
                participation: self.participation,
            },
            has_warned_of_own_window: Arc::default(),
            has_warned_of_passing_state: Arc::default(),
            has_warned_of_lasting_state: Arc::default(),
            client: self.client(),
        };
        Ok((books, settings))
    }

    fn runtime(&self, of_caller: fn() -> Result<Runtime, RuntimeError>) -> Result<Runtime, RuntimeError> {
        if self.has_own_thread {
            Runtime::on_own_thread()
        } else {
            of_caller()
        }
    }

    /// Creates this client's identity: a new random ID and, unless the client is anonymous, its description (name, host, process
    /// ID).
    fn client(&self) -> LocalClient {
        LocalClient {
            id: ClientId::random(),
            info: (!self.is_anonymous).then(|| this_process(self.name.clone())),
        }
    }
}

/// # Administering the node set
impl RedlockBuilder {
    /// Reads from the nodes which clients use them, and with which lists of nodes. This client does not register
    /// itself.
    ///
    /// # Errors
    /// [`ConfigError`] if a setting or URL is invalid. Nodes that cannot be asked are in [`Registrations::faults`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn registrations(self) -> Result<Registrations, ConfigError> {
        cooperative(self.read_registrations()).boxed().await
    }

    async fn read_registrations(self) -> Result<Registrations, ConfigError> {
        options::check_prefix(&self.prefix)?;
        let book = AddressBook {
            own: check_nodes(self.nodes)?,
            spare: Vec::new(),
            follows: false,
        };
        let books = book
            .for_client(self.connect_timeout, &self.system_store)?
            .partitions(&self.prefix)?;
        if let Err(unfit) = Runtime::current_with_io() {
            let fault = Fault::disconnected(ConnectError::from(unfit).to_string());
            let mut unreachable = Registrations::default();
            for config in books.iter().flat_map(|book| &book.own) {
                unreachable.faults.push((config.name().clone(), fault.clone()));
            }
            return Ok(unreachable);
        }
        Ok(registrations(&books, &self.prefix, self.connect_timeout).await)
    }

    /// Returns a proposer, which [changes](crate::change) the set of these nodes. It connects in the background.
    ///
    /// # Errors
    /// [`ConnectError::Config`], [`ConnectError::NoRuntime`], [`ConnectError::IncompleteRuntime`].
    pub fn proposer(self) -> Result<Proposer, ConnectError> {
        let builder = self.observe();
        let runtime = builder.runtime(Runtime::current_with_io)?;
        let (mut books, settings) = builder.node_settings()?;
        // Only clusters have several partitions, and a cluster's node set cannot be changed. So the first partition is enough.
        let book = books.swap_remove(0);
        let shared = SharedBySlots::new(&book, &settings, builder.last_polls.clone());
        let own_list = book.own_list();
        let clock = Clock::new(builder.slept.clone());
        let connector = Arc::new(RedisConnector::new(
            book,
            settings,
            shared,
            &runtime,
            &clock,
            CancellationToken::new(),
        ));
        let proposer = builder.proposer_of(own_list, connector.clone(), runtime);
        connector.start_heartbeats(Weak::new());
        Ok(proposer)
    }

    pub(crate) fn proposer_of(
        self,
        own_list: Vec<Arc<str>>,
        connector: Arc<dyn request::Connector>,
        runtime: Runtime,
    ) -> Proposer {
        let defaults = self.defaults.into_client_defaults();
        let times = Times {
            window: defaults.longest_lease_ttl() + heartbeat_period(defaults.own_window()),
            own_window: defaults.guard_window,
            is_guarded: defaults.restart_guard,
            timeout: self.connect_timeout,
        };
        Proposer::new(Acceptors::new(
            own_list,
            (*self.prefix).into(),
            connector,
            times,
            runtime,
        ))
    }
}

impl RedlockBuilder {
    /// Returns a client of nodes that need no connections: those of a mock or a simulation.
    pub(crate) fn with_nodes(
        self,
        node_set: impl FnOnce(Runtime) -> NodeSet,
        client: ClientId,
        clock: Clock,
    ) -> Result<Redlock, ConnectError> {
        let runtime = self.runtime(Runtime::current)?;
        self.check_settings()?;
        let limits = self.limits();
        let defaults = self.defaults.into_client_defaults();
        let owners = self.owners.unwrap_or_else(|| owner_token_source(client));
        let set = Arc::new(node_set(runtime.clone()));
        let context = Context::new(
            runtime,
            clock,
            CancellationToken::new(),
            set,
            client,
            owners,
            limits,
        );
        let partitions = Partitions::single(&self.prefix, context.clone());
        let leases = Arc::new(Leases::new(None, None));
        Ok(Redlock::from_parts(
            self.prefix,
            defaults,
            context,
            partitions,
            leases,
        ))
    }
}

/// Returns the source of a client's owner tokens.
fn owner_token_source(client: ClientId) -> crate::request::context::Owners {
    let tokens = OwnerTokens::new(client);
    Arc::new(move || tokens.next())
}

/// Returns the nodes, if all are valid and their number is within bounds.
fn check_nodes(nodes: Vec<Result<NodeConfig, ConfigError>>) -> Result<Vec<NodeConfig>, ConfigError> {
    let configs = nodes.into_iter().collect::<Result<Vec<_>, _>>()?;
    check_count(configs.len())?;
    Ok(configs)
}
