//! The heartbeat: a client periodically registers its node list on every node, and learns which nodes' votes count (M3 to M6, M8).
//!
//! Two quorums exclude each other only if their clients use the same servers. A node therefore rejects a registration while an
//! incompatible list is registered there. So clients with different lists notice each other on any node that both reach, and the later
//! client takes no locks.
//!
//! | file | job |
//! |---|---|
//! | `schedule.rs` | when heartbeats run |
//! | `beat.rs` | the I/O of one heartbeat on all nodes |
//! | `edits.rs` | operators' changes to what heartbeats have stored |
//! | `membership/` | decides from the replies, without I/O |
//! | `time_limits.rs` | how long a heartbeat waits for slow nodes |
//! | `register.rs` | the commands that a heartbeat sends to one node |
//! | `moved_address.rs` | finds out whether an address has moved to a promoted standby |
//! | `succession.rs` | stores what the proof of a planned failover needs |
//! | `sweep.rs` | removes expired copies of completion marks |
//! | `availability.rs` | logs when locks stop and return, on one node or on the whole set |

mod availability;
mod beat;
mod edits;
mod membership;
mod moved_address;
pub(crate) mod register;
mod schedule;
mod succession;
mod sweep;
mod time_limits;

use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::node::{ListConflict, LocalClient};
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::view::View;
use crate::protocol::timeouts::MIN_HEARTBEAT_TIMEOUT;
use crate::redis::admin::handle::NodeHandle;
use crate::redis::config::rules::{Participation, Rules};
use crate::redis::config::settings::Settings;
use crate::redis::connection::link::time::UptimeClock;
use crate::redis::connection::link::window::StoredWindow;
use crate::redis::scripts::client_info::FurtherNodes;
use crate::sys::mutex::lock;
use membership::Membership;
use moved_address::AddressChecks;
use register::{Mode, Registration};

/// The limit for attempts of a step that another client's concurrent write can invalidate.
const MAX_ATTEMPTS: u32 = 4;

/// The heartbeats of one client on one node set.
pub(super) struct Heartbeat {
    targets: Mutex<Arc<Targets>>,
    client: Arc<LocalClient>,
    /// The prefix as the user has set it, without a cluster's hash tag.
    key_prefix: Arc<str>,
    rules: Rules,
    /// How long the first heartbeat waits for the remaining nodes once a quorum has connected.
    connect_grace: Duration,
    pub(super) window: Arc<StoredWindow>,
    uptime: UptimeClock,
    /// Cancelled when the client shuts down.
    closed: CancellationToken,
    /// The common start of the heartbeat schedules of all node sets on one cluster. Simultaneous heartbeats can share their
    /// queries for the current masters (G9).
    schedule_origin: Option<Instant>,
    /// Whether this client has itself changed the stored guard window, so that it need not warn about the change.
    has_stored_window: AtomicBool,
    has_warned_of_own_window: Arc<AtomicBool>,
    /// Whether a node has been seen past its restart guard, or with a sign of earlier use.
    pub(super) was_used: AtomicBool,
    /// Whether a quorum has answered a heartbeat.
    has_beaten: AtomicBool,
    /// How many heartbeats have not waited for slow nodes.
    times_cut_short: AtomicU32,
    triggered: Notify,
    /// Held during a heartbeat, so that a heartbeat in progress cannot write the client's registration again after `leave` has
    /// deleted it.
    in_progress: tokio::sync::Mutex<()>,
    membership: Mutex<Membership>,
    address_checks: AddressChecks,
}

/// The nodes that heartbeats go to. A change of the node set replaces the targets.
#[derive(Default)]
pub(super) struct Targets {
    pub(super) nodes: Vec<NodeHandle>,
    /// The node list that resulted from the last change of the node set. `None` while the client uses its configured list.
    pub(super) agreed: Option<Arc<AgreedView>>,
    /// Set if a change of the node set has added nodes that the client's settings forbid it to connect to. The client
    /// then takes no new locks (rule N13 in `docs/design/`).
    pub(super) conflict: Option<Arc<ListConflict>>,
    pub(super) further_nodes: FurtherNodes,
}

impl Heartbeat {
    pub(super) fn new(
        settings: &Settings,
        uptime: UptimeClock,
        closed: CancellationToken,
        schedule_origin: Option<Instant>,
    ) -> Heartbeat {
        Heartbeat {
            targets: Mutex::default(),
            client: Arc::new(settings.client.clone()),
            key_prefix: settings.prefix.clone(),
            rules: settings.rules,
            connect_grace: settings.grace,
            window: Arc::default(),
            uptime,
            closed,
            schedule_origin,
            has_stored_window: AtomicBool::new(false),
            has_warned_of_own_window: settings.has_warned_of_own_window.clone(),
            was_used: AtomicBool::new(false),
            has_beaten: AtomicBool::new(false),
            times_cut_short: AtomicU32::new(0),
            triggered: Notify::new(),
            in_progress: tokio::sync::Mutex::default(),
            membership: Mutex::new(Membership::new(settings.rules)),
            address_checks: AddressChecks::default(),
        }
    }

    /// Starts a heartbeat now, or right after the one in progress.
    pub(super) fn trigger(&self) {
        self.triggered.notify_one();
    }

    pub(super) fn set_targets(&self, targets: Targets) {
        *lock(&self.targets) = Arc::new(targets);
        self.trigger();
    }

    fn only_observes(&self) -> bool {
        self.rules.participation == Participation::Observer
    }

    fn targets(&self) -> Arc<Targets> {
        lock(&self.targets).clone()
    }

    /// Returns the heartbeat period: how long a node's votes count after a successful heartbeat.
    fn period(&self) -> Duration {
        self.rules.heartbeat_period(self.window.seen())
    }

    /// Returns how long the client waits for a write that no vote depends on. A slower node still executes the write.
    fn write_timeout(&self) -> Duration {
        MIN_HEARTBEAT_TIMEOUT.max(self.period() / 4)
    }

    fn registration(&self, mode: Mode, view: &View) -> Registration {
        let stored = self.window.seen();
        let period = self.period();
        Registration {
            client: self.client.clone(),
            mode,
            lifetime: self.rules.longest_lease_ttl(stored) + period,
            fresh: period,
            view: view.to_string(),
            compatible: lock(&self.membership).compatible(),
            is_own: self.rules.registers_alone(stored),
            window: if self.rules.is_window_set && stored.is_some() {
                self.rules.window
            } else {
                self.rules.window(stored)
            },
            locks: self.uptime.clock.leases(),
            has_held_lock: self.uptime.clock.leases_so_far() > 0,
            further_nodes: self.targets().further_nodes.clone(),
        }
    }
}
