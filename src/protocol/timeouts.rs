//! The timeouts and retry delays of a node's connections, each with the reason for its value.
//!
//! Durations that users configure are in `src/options/`. The heartbeat period follows from the guard window, in
//! `set/restart_guard.rs`.

use std::time::Duration;

// Reconnecting (R3).

/// First delay before reconnecting. Short, because proxies and `CLIENT KILL` close healthy connections.
pub(crate) const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(5);
/// Longest delay while connection attempts fail, so that a restarted server is found within half a second.
pub(crate) const MAX_RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// Longest delay for a server that accepts connections and closes them early. Short, because such a server can still grant locks.
pub(crate) const MAX_RECONNECT_DELAY_AFTER_DROP: Duration = Duration::from_millis(20);
/// First reconnect delay for a server that accepts a connection and then hangs. Long, because each such connection adds to the
/// server's backlog, or makes requests time out.
pub(crate) const MIN_RECONNECT_DELAY_AFTER_HANG: Duration = Duration::from_millis(250);
/// Longest reconnect delay for a server that keeps hanging after it has accepted a connection. Below `FIRST_USE_DELAY`.
pub(crate) const MAX_RECONNECT_DELAY_AFTER_HANG: Duration = Duration::from_secs(2);
/// A connection that has lasted this long counts as stable. Only then is the recovery logged, so a flapping node logs one outage.
pub(crate) const STABLE_CONNECTION_AGE: Duration = Duration::from_millis(500);

// Connections that stop replying (T4).

/// A connection is suspect after half a request's timeout without a reply, but never sooner than this: a busy server pauses, too.
pub(crate) const MIN_SILENCE: Duration = Duration::from_millis(50);
/// A connection is suspect after this long without a reply at the latest: a second connection is cheap, and a lease cannot wait.
pub(crate) const MAX_SILENCE: Duration = Duration::from_millis(500);
/// A connection that has stopped replying stays in use for at least this long while a replacement is opened, and then for as long as its
/// silence is within a request's timeout and the heartbeat period. Afterwards the node is down, and requests fail fast. Also the time between two replacements.
pub(crate) const REPLACEMENT_TIMEOUT: Duration = Duration::from_millis(500);

// Acquires without the script (A10).

/// How long acquires go straight to the script after one of their cell has needed it. Long enough that a busy lock seldom pays for the
/// second round trip, and short enough that the cell's other locks soon return to plain commands.
pub(crate) const SCRIPT_PREFERENCE: Duration = Duration::from_secs(10);

// Heartbeats (M3, M8).

/// How long the first heartbeat waits for the other nodes once one has connected, so that one heartbeat usually covers all nodes.
pub(crate) const FIRST_HEARTBEAT_DELAY: Duration = Duration::from_millis(100);
/// Lower bound of a heartbeat's timeout, so that distant nodes can reply even if heartbeats are frequent.
pub(crate) const MIN_HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(250);
/// How long the first client of a node list waits for nodes that have not replied, which may report another client's
/// conflicting list. It exceeds the longest reconnect delay, so every reachable node is connected by then.
pub(crate) const FIRST_USE_DELAY: Duration = Duration::from_millis(2_500);

// Proving that a failover has lost nothing (G11).

/// How long the old master may take to become a replica. Redis 6.2 connects to its new master only once a second.
pub(crate) const PROOF_PERIOD: Duration = Duration::from_millis(1_500);
/// Timeout for one attempt, which connects to the old master. That server may hang. A longer time would not help a slow server: its
/// replies could not show that the clocks are within 100 ms (G13).
pub(crate) const PROOF_TIMEOUT: Duration = Duration::from_millis(500);
/// First delay between attempts. It doubles, because each attempt opens connections.
pub(crate) const MIN_PROOF_DELAY: Duration = Duration::from_millis(10);

// Waiting until the nodes grant locks.

/// How long `Redlock::ready` tolerates nodes that are down, or that stay excluded for longer than announced. Covers a restart.
/// A first connection attempt gets the whole connect timeout.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a wait without a limit tolerates an outage of a Sentinel group or a cluster. With Sentinel's defaults, a crash is noticed
/// after 30 s, and a failed election is repeated after 6 minutes. A cluster's defaults need a minute and a half for the same.
pub(crate) const FAIL_OVER_TIMEOUT: Duration = Duration::from_mins(10);
/// How long `connect` waits for a passing state of the servers to end, if its caller has no limit (R1). A proxy
/// or DNS follows a failover by then, and a wrong address must be reported in the end. A caller with a longer
/// limit gets a warning after this time, whose text says "a minute".
pub(crate) const PASSING_STATE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `Redlock::ready` waits for a reconnecting node before it estimates the wait without that node. Covers a quick reconnect.
pub(crate) const RECONNECT_GRACE: Duration = Duration::from_millis(50);
/// How long a node that has just connected may take to store the client's registration, which its votes need in order to count.
/// This is the longest heartbeat period, after which a registration is too old to count (M3).
pub(crate) const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
/// A timeout that is noticed later than this shows a frozen process, and not a server that hangs (D3).
pub(crate) const MAX_TIMER_DELAY: Duration = Duration::from_secs(1);

// The pub/sub connection on which waiters learn that a lock was released (T5).

/// How long the pub/sub connection stays open without listeners, so that consecutive waits for a lock do not reconnect.
pub(crate) const PUBSUB_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// First delay before reconnecting. Longer than for locks, because waiters retry on their own meanwhile.
pub(crate) const MIN_PUBSUB_RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// Longest delay before reconnecting. The usual lasting cause is a missing permission, which a quick retry does not fix.
pub(crate) const MAX_PUBSUB_RECONNECT_DELAY: Duration = Duration::from_secs(10);
/// Interval and least timeout of `PING`. A subscriber sends nothing else, so only a ping reveals a dead connection. One node's wake-up
/// suffices, and the pings of many clients would take more of the servers' time than their locks.
pub(crate) const PUBSUB_PING_INTERVAL: Duration = Duration::from_secs(4);
/// How often the subscriptions on a cluster are repeated. Shorter than the poll of a waiter that relies on them, by default 8 s or more.
pub(crate) const PUBSUB_RESUBSCRIBE_INTERVAL: Duration = Duration::from_secs(5);

// Waiting for replicas (R6).

/// Allowance for the network on top of the timeout that `WAIT` is given. After it, a second connection asks, too.
pub(crate) const REPLICA_WAIT_MARGIN: Duration = Duration::from_millis(500);

// Opening a connection.

/// How long a connection attempt may take before the next address is tried in parallel (RFC 8305).
pub(crate) const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The least time for which a connection attempt runs alone, before a second one starts beside it.
pub(crate) const MIN_CONNECT_RETRY_DELAY: Duration = Duration::from_millis(600);
/// How long an attempt with a TLS handshake may go on (T11). A server with a tenth of a core needs seconds for a hundred clients.
pub(crate) const HANDSHAKE_LIMIT: Duration = Duration::from_secs(30);
/// How often a server that leaves a handshake unanswered is checked. M8's waits allow for no more than the longest reconnect delay.
pub(crate) const BUSY_CHECK_INTERVAL: Duration = MAX_RECONNECT_DELAY_AFTER_HANG;
/// A server that reacts within this time, beyond the network's delay, has no backlog of handshakes.
pub(crate) const IDLE_SERVER_DELAY: Duration = Duration::from_millis(100);
/// How long a DNS lookup runs alone. The system repeats a lost query only after 5 s, which is the whole default connect timeout.
pub(crate) const LOOK_UP_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a reconnect waits for DNS before it dials the last address (T8). The name may have moved since the connection ended.
pub(crate) const LOOK_UP_WAIT: Duration = Duration::from_millis(100);
/// The same while the node is connected. Short, because requests wait for the replacement, and the name is being watched anyway.
pub(crate) const REPLACEMENT_LOOK_UP_WAIT: Duration = Duration::from_millis(10);
/// How long the finding counts that a node's name leads to another node's server (T9). It is renewed twice in each heartbeat period.
pub(crate) const EXCHANGE_PERIOD: Duration = Duration::from_secs(10);
/// How long a TLS handshake may take before the client checks whether the port speaks plain text. Such a port never replies.
#[cfg(feature = "_tls")]
pub(crate) const PLAIN_TEXT_CHECK_DELAY: Duration = Duration::from_millis(500);
/// The idle time before the first TCP keepalive probe, and the interval between probes. Keeps firewalls from dropping the connection.
pub(crate) const TCP_KEEPALIVE: Duration = Duration::from_secs(10);

// Asking sentinels or cluster masters for the master (G1, G8).

/// How long a poll runs alone, before a second one starts beside it: a server that has failed or disagreed may answer differently by
/// then. Also the least timeout of a query, which otherwise follows from the connect timeout.
pub(crate) const DISCOVERY_RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long a query holds back the next one, so that the polls of many slots share that. Short, because it adds to a slow heartbeat.
pub(crate) const DISCOVERY_BATCH_DELAY: Duration = Duration::from_millis(20);
/// The least timeout of a query over an existing connection: half the longest heartbeat period, which any node may take (M3).
pub(crate) const DISCOVERY_REPLY_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long a query over an existing connection runs alone, before a new connection asks, too.
pub(crate) const DISCOVERY_REUSE_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for the remaining servers in the URL (seeds), once a majority has first agreed on the master. If
/// the URL mixes sentinels of two groups, their late answers reveal that mistake.
pub(crate) const SEED_GRACE_PERIOD: Duration = Duration::from_millis(250);
/// How long the number of sentinels or cluster masters in the last successful poll remains a lower bound for
/// later polls (G1). Longer than a lease with the default TTL, and short enough that a client soon follows a
/// group or a cluster that has really shrunk.
pub(crate) const PEER_TOTAL_LIFETIME: Duration = Duration::from_secs(60);
/// How long to wait for the remaining hash slots that store a cluster's partition count, once enough have answered. A
/// late reply may still reveal a different count.
pub(crate) const METADATA_GRACE_PERIOD: Duration = Duration::from_millis(100);
/// Timeout for reading a cluster's stored partition count for a status report. It is shorter than the two seconds for
/// which such a report waits for a node.
pub(crate) const METADATA_REPORT_TIMEOUT: Duration = Duration::from_millis(1_500);
