//! The state machine of one node: whether the client is connected to it, and whether its votes count.
//!
//! A node is one voter of the Redlock quorum: a single Redis master, a Sentinel group, or a hash slot of a cluster. The machine does
//! no I/O and reads no clock. The driver (`src/redis/master/driver.rs`) feeds it [`Event`]s, carries out the [`Action`]s that it
//! returns, and sends [`Event::Timeout`] at [`NodeMachine::next_timeout`].
//!
//! ```text
//!              Connected
//! Connecting -------------> Connected --+  silent connection replaced,
//!   ^    |                   |    ^     |  or host name moved
//!   |    | ConnectFailed     |    +-----+
//!   |    v                   |
//! BackingOff <---------------+  connection broken or hung, or the server has changed
//! ```
//!
//! `Stopped` can follow any phase, and is final. [`Event::Recovered`] leads to `Connected` from both other phases.
//!
//! Being connected is not enough to vote. A server that restarts, or a replica that is promoted, may lack locks that are still held.
//! So each server stores an *incarnation*, a random ID that changes whenever its keys may have been lost. A node votes only while a
//! recent heartbeat has made its incarnation *eligible*. The heartbeat stores the client's node list on the servers, and checks that no
//! other client sees a different incarnation at the same address. Eligibility lasts one *heartbeat period*, 5 s by default.
//!
//! # A failover, step by step
//!
//! 1. Every heartbeat asks the sentinels (or the cluster's masters) who the master is. While a majority confirms the connected server,
//!    [`Event::HeartbeatSucceeded`] lets its votes count for one more heartbeat period (G2).
//! 2. A replica is promoted. The client notices in one of four ways:
//!    * the old master has crashed, and the connection breaks ([`Event::ConnectionBroken`]) or hangs ([`Event::ReplyOverdue`]);
//!    * the old master was demoted, and rejects a write ([`Event::ServerChanged`]);
//!    * a majority names the new master ([`Event::MasterChanged`]);
//!    * the client is partitioned from the majority, together with the old master. Heartbeats fail ([`Event::HeartbeatFailed`]), and
//!      its eligibility expires. So the old master stops voting within one heartbeat period, although it still accepts writes.
//! 3. The machine ends in `disconnect`: requests fail fast, and the other nodes decide without this one. Only a hung connection may skip
//!    this step, if its replacement reaches the new master first.
//! 4. [`Action::Connect`] looks up the master that a majority names, connects, and probes it. Attempts fail, with a backoff, until there
//!    is such a majority. The replicated incarnation names the old master's `run_id`, so the probe writes a new incarnation (G3).
//!    If the old master proves that nothing was lost, the incarnation continues instead, and the node votes again at once (G11).
//! 5. `use_connection` sees the new incarnation. It discards the old eligibility, and raises [`NodeMachine::epoch`], which voids the old
//!    master's votes in attempts that are still being counted (M7). It then asks for a heartbeat.
//! 6. That heartbeat makes the new incarnation eligible, and the node is up. The eligibility carries the *restart guard*, which the lock
//!    script enforces by the server's clock: no new locks for one heartbeat period plus the guard window, 35 s by default, from when
//!    a client first saw the new master. By then, every client has left the old master, and every lock that it granted has expired (M2).
//! 7. Renewals count sooner, after one heartbeat period. They are safe because no other client can get the lock during the guard.
//!
//! Marks such as (G2) name the rules in `docs/design/`.

use super::eligibility::Eligibility;
use super::event::{Action, ConnectionId, Event, Notice, Probed, Warning};
use super::fault::Fault;
use super::fault::reason::Cause;
use super::retry::{ConnectionEnd, RetryHistory};
use super::uptime::Uptime;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::timeouts::{REPLACEMENT_TIMEOUT, STABLE_CONNECTION_AGE};

/// A node's state, as far as it is known without asking the node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// The first connection attempt has not ended yet.
    Connecting,
    /// The node is connected, has passed the probe, and votes.
    Up {
        /// Settings with which the node may vote, but should not run: for instance an eviction policy.
        warnings: Vec<Warning>,
    },
    /// The node is unreachable, or has failed the probe. The client retries in the background.
    Down(Fault),
}

/// The only owner of the state that decides whether a node is usable.
#[derive(Clone, Debug)]
pub(crate) struct NodeMachine {
    /// Whether sentinels or a cluster name the node's master, as opposed to a fixed address.
    has_discovery: bool,
    /// Returns a random number, which spreads the reconnects of many clients.
    jitter: fn() -> u32,
    phase: Phase,
    /// What users are told. A new connection changes it only once its incarnation is eligible.
    status: NodeState,
    /// The incarnation behind the latest connection. `eligibility` and `epoch` refer to it.
    incarnation: Option<IncarnationId>,
    eligibility: Eligibility,
    epoch: u64,
    /// An incarnation that was rolled back. The next probe must replace it.
    rejected_incarnation: Option<IncarnationId>,
    retries: RetryHistory,
    /// Whether a healthy connection was closed, and its successor has neither failed nor become eligible yet.
    is_reconnecting: bool,
    outage: Outage,
}

#[derive(Clone, Debug)]
enum Phase {
    /// A connection attempt is in progress.
    Connecting(Offline),
    /// The next connection attempt begins at this time.
    BackingOff(Offline, Uptime),
    Connected(Connection),
    /// The driver has ended, so the node never connects again.
    Stopped(Fault),
}

/// What the machine remembers while it has no connection.
#[derive(Clone, Debug)]
struct Offline {
    /// The error that requests get.
    fault: Fault,
    /// The connection that has just been closed, if its probe results are still valid.
    reusable_probe: Option<ConnectionId>,
    /// Whether a heartbeat was started because of this outage. One is enough, since each goes to all nodes.
    has_started_heartbeat: bool,
}

#[derive(Clone, Debug)]
struct Connection {
    probed: Probed,
    opened: Uptime,
    has_replied: bool,
    has_served_locks: bool,
    /// Whether this connection replaced one that never replied after its probe.
    follows_hang: bool,
    liveness: Liveness,
    /// Until when an overdue reply would still be of use. The connection is not given up before.
    awaited_until: Uptime,
    /// The earliest time for the next replacement, so that a slow server does not get a new connection for each request.
    replaceable_from: Uptime,
    /// Why the server must be probed again. The connection is closed as soon as the replies that have arrived are read.
    stale: Option<Fault>,
}

/// Whether a connection still replies (T4). Any reply makes it `Responsive` again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Liveness {
    Responsive,
    /// A reply is overdue, but the previous replacement attempt was too recent for another.
    Suspect,
    /// A reply is overdue. The node goes down at `deadline`, unless a reply arrives, a second connection opens, or the reply is
    /// still awaited.
    Replacing {
        deadline: Uptime,
        is_connecting: bool,
    },
}

/// What the log has last said about the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    None,
    Logged,
    /// The node is connected again. The recovery is logged at this time, if the connection lasts.
    Ending(Uptime),
}

impl NodeMachine {
    /// Returns the machine of a node whose driver is making the first connection attempt.
    pub(crate) fn new(has_discovery: bool, jitter: fn() -> u32) -> NodeMachine {
        NodeMachine {
            has_discovery,
            jitter,
            phase: Phase::Connecting(Offline {
                fault: Fault::not_connected_yet(),
                reusable_probe: None,
                has_started_heartbeat: false,
            }),
            status: NodeState::Connecting,
            incarnation: None,
            eligibility: Eligibility::pending(),
            epoch: 0,
            rejected_incarnation: None,
            retries: RetryHistory::default(),
            is_reconnecting: false,
            outage: Outage::None,
        }
    }

    /// Applies an event, and returns what the driver must do, in order.
    pub(crate) fn handle(&mut self, event: Event, now: Uptime) -> Vec<Action> {
        let mut actions = Vec::new();
        if matches!(self.phase, Phase::Stopped(_)) {
            return actions;
        }
        match event {
            Event::Connected(probed) => self.on_connected(probed, now, &mut actions),
            Event::ConnectFailed(fault) => self.on_connect_failed(fault, now, &mut actions),
            Event::Recovered(probed) => self.on_recovered(probed, now, &mut actions),
            Event::AddressChanged(probed) => self.on_address_changed(probed, now, &mut actions),
            Event::NamesExchanged => {
                // The server will vote as another node, so its votes as this node must be void first.
                self.incarnation = None;
                self.void_eligibility();
                let fault = Fault::disconnected("the node's host name was exchanged with another node's");
                self.close(fault, now, &mut actions);
            }
            Event::ConnectionBroken(fault) => self.close(fault, now, &mut actions),
            Event::ReplyOverdue => self.on_reply_overdue(now, &mut actions),
            Event::ReplyAwaited(until) => {
                if let Phase::Connected(connection) = &mut self.phase {
                    connection.awaited_until = until;
                }
            }
            Event::Replied { served_locks } => self.on_reply(served_locks, &mut actions),
            Event::MasterChanged(id) | Event::ServerChanged(id) => {
                self.mark_stale(id, Fault::server_changed())
            }
            Event::SlotMoved(id) => self.mark_stale(id, Fault::slot_moving()),
            Event::RolledBack(incarnation) => self.on_rolled_back(incarnation),
            Event::AddressInDoubt(is_in_doubt) => {
                self.eligibility.is_address_in_doubt = is_in_doubt;
                // Votes that are still being counted may have been cast after the address had moved.
                self.epoch += u64::from(is_in_doubt);
            }
            Event::HeartbeatSucceeded(incarnation, eligibility) => {
                self.set_eligibility(incarnation, eligibility, now)
            }
            Event::HeartbeatFailed(id, fault) => self.on_heartbeat_failed(id, fault, now),
            Event::RegistrationFailed(fault) => self.on_registration_failed(&fault),
            Event::Timeout => self.on_timeout(now, &mut actions),
            Event::Stopped(fault) => {
                self.is_reconnecting = false;
                self.status = NodeState::Down(fault.clone());
                self.phase = Phase::Stopped(fault.clone());
                actions.push(Action::Disconnect(fault));
            }
        }
        debug_assert!(
            self.connection().is_some() || !matches!(self.status, NodeState::Up { .. }),
            "a node without a connection is never up"
        );
        actions
    }

    /// Returns when the driver must send [`Event::Timeout`]. The time may have passed already.
    pub(crate) fn next_timeout(&self) -> Option<Uptime> {
        let connection = match &self.phase {
            Phase::Connecting(_) | Phase::Stopped(_) => return None,
            Phase::BackingOff(_, until) => return Some(*until),
            Phase::Connected(connection) => connection,
        };
        if connection.stale.is_some() {
            return Some(connection.opened);
        }
        let replacement = match connection.liveness {
            Liveness::Responsive => None,
            Liveness::Suspect => Some(connection.replaceable_from),
            Liveness::Replacing { deadline, .. } => Some(deadline),
        };
        let recovery = match self.outage {
            Outage::Ending(at) => Some(at),
            Outage::None | Outage::Logged => None,
        };
        replacement.into_iter().chain(recovery).min()
    }

    pub(crate) fn status(&self) -> &NodeState {
        &self.status
    }

    /// Returns the error that requests get at once, or `None` if the node is connected.
    pub(crate) fn offline_fault(&self) -> Option<&Fault> {
        match &self.phase {
            Phase::Connecting(offline) | Phase::BackingOff(offline, _) => Some(&offline.fault),
            Phase::Stopped(fault) => Some(fault),
            Phase::Connected(_) => None,
        }
    }

    pub(crate) fn eligibility(&self) -> &Eligibility {
        &self.eligibility
    }

    /// Returns a counter that rises whenever the node's earlier votes become void.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(crate) fn incarnation(&self) -> Option<IncarnationId> {
        self.incarnation
    }

    pub(crate) fn rejected_incarnation(&self) -> Option<IncarnationId> {
        self.rejected_incarnation
    }

    /// Returns whether a reply is overdue on the current connection.
    pub(crate) fn is_suspect(&self) -> bool {
        self.connection()
            .is_some_and(|connection| connection.liveness != Liveness::Responsive)
    }

    /// Returns whether the node only lacks a new connection or a fresh heartbeat, so that a caller may wait briefly and retry.
    pub(crate) fn is_recovering(&self, now: Uptime) -> bool {
        if self.status == NodeState::Connecting || self.is_reconnecting {
            return true;
        }
        let lacks_heartbeat = self.eligibility.needs_heartbeat(now) || self.eligibility.awaits_address();
        self.connection()
            .is_some_and(|connection| connection.stale.is_some() || lacks_heartbeat)
    }

    fn connection(&self) -> Option<&Connection> {
        match &self.phase {
            Phase::Connected(connection) => Some(connection),
            _ => None,
        }
    }

    fn on_connected(&mut self, probed: Probed, now: Uptime, actions: &mut Vec<Action>) {
        let mut follows_hang = false;
        if let Some(silent) = self.connection() {
            follows_hang = !silent.has_replied;
            actions.push(Action::Log(Notice::Replaced));
        } else if self.outage == Outage::Logged {
            self.outage = Outage::Ending(now + STABLE_CONNECTION_AGE);
        }
        self.use_connection(probed, follows_hang, now, actions);
    }

    fn on_recovered(&mut self, probed: Probed, now: Uptime, actions: &mut Vec<Action>) {
        debug_assert!(self.connection().is_none(), "only a node that is down recovers");
        if matches!(self.phase, Phase::Connecting(_)) {
            actions.push(Action::CancelConnect);
        }
        self.on_connected(probed, now, actions);
    }

    fn on_address_changed(&mut self, probed: Probed, now: Uptime, actions: &mut Vec<Action>) {
        let Some(old) = self.connection() else {
            return;
        };
        let follows_hang = old.follows_hang;
        if old.is_being_replaced() {
            actions.push(Action::CancelConnect);
        }
        let fault = Fault::disconnected("the node's host name resolves to another address");
        self.status = NodeState::Down(fault.clone());
        actions.push(Action::Disconnect(fault));
        self.use_connection(probed, follows_hang, now, actions);
    }

    /// Switches to a new connection. If it leads to the incarnation that is already eligible, the node votes again at once.
    fn use_connection(&mut self, probed: Probed, follows_hang: bool, now: Uptime, actions: &mut Vec<Action>) {
        // A rollback may have been reported while this connection was being probed.
        let is_rejected = self.rejected_incarnation == Some(probed.incarnation);
        let is_eligible =
            self.incarnation == Some(probed.incarnation) && self.eligibility.is_registered && !is_rejected;
        self.incarnation = Some(probed.incarnation);
        if is_eligible {
            self.is_reconnecting = false;
            self.status = NodeState::Up {
                warnings: probed.warnings.clone(),
            };
        } else {
            self.void_eligibility();
        }
        self.phase = Phase::Connected(Connection {
            probed,
            opened: now,
            has_replied: false,
            has_served_locks: false,
            follows_hang,
            liveness: Liveness::Responsive,
            awaited_until: now,
            replaceable_from: now,
            stale: is_rejected.then(Fault::server_changed),
        });
        actions.push(Action::UseConnection {
            keeps_queue: is_eligible,
        });
        if !is_eligible || self.is_recovering(now) {
            actions.push(Action::StartHeartbeat);
        }
    }

    fn on_connect_failed(&mut self, fault: Fault, now: Uptime, actions: &mut Vec<Action>) {
        let Phase::Connected(connection) = &mut self.phase else {
            return self.disconnect(
                ConnectionEnd::of_failed_attempt(&fault),
                fault,
                false,
                now,
                actions,
            );
        };
        // Only the replacement has failed. The silent connection may still reply before its deadline.
        if let Liveness::Replacing { is_connecting, .. } = &mut connection.liveness {
            *is_connecting = false;
        }
        actions.push(Action::Log(Notice::ReplacementFailed(fault)));
    }

    fn on_reply(&mut self, served_locks: bool, actions: &mut Vec<Action>) {
        let Phase::Connected(connection) = &mut self.phase else {
            return;
        };
        if connection.is_being_replaced() {
            // The server was merely slow.
            actions.push(Action::CancelConnect);
        }
        connection.liveness = Liveness::Responsive;
        connection.awaited_until = connection.opened;
        connection.has_replied = true;
        connection.has_served_locks |= served_locks;
    }

    fn on_reply_overdue(&mut self, now: Uptime, actions: &mut Vec<Action>) {
        if let Phase::Connected(connection) = &mut self.phase
            && connection.liveness == Liveness::Responsive
        {
            connection.liveness = Liveness::Suspect;
            connection.start_replacement(now, actions);
        }
    }

    fn on_timeout(&mut self, now: Uptime, actions: &mut Vec<Action>) {
        let connection = match &mut self.phase {
            Phase::BackingOff(offline, until) if *until <= now => {
                actions.push(Action::Connect {
                    may_skip_probe: offline.reusable_probe.is_some(),
                });
                self.phase = Phase::Connecting(offline.clone());
                return;
            }
            Phase::Connected(connection) => connection,
            _ => return,
        };
        if let Some(fault) = connection.stale.clone() {
            return self.close(fault, now, actions);
        }
        match connection.liveness {
            Liveness::Suspect => connection.start_replacement(now, actions),
            Liveness::Replacing { deadline, .. } if deadline <= now && connection.may_be_slow(now) => {
                connection.keep_replacing(now, actions);
            }
            Liveness::Replacing {
                deadline,
                is_connecting,
            } if deadline <= now => {
                let outcome = if connection.has_replied {
                    ConnectionEnd::Served
                } else {
                    ConnectionEnd::Hung
                };
                let fault = connection.silence();
                return self.disconnect(outcome, fault, is_connecting, now, actions);
            }
            Liveness::Responsive | Liveness::Replacing { .. } => {}
        }
        if matches!(self.outage, Outage::Ending(at) if at <= now) {
            self.outage = Outage::None;
            actions.push(Action::Log(Notice::ReachableAgain));
        }
    }

    /// Ends the current connection, because it is broken or its server must be probed again.
    fn close(&mut self, fault: Fault, now: Uptime, actions: &mut Vec<Action>) {
        let Some(connection) = self.connection() else {
            return;
        };
        if connection.is_being_replaced() {
            actions.push(Action::CancelConnect);
        }
        let outcome = if connection.has_served_locks || now.since(connection.opened) > STABLE_CONNECTION_AGE {
            ConnectionEnd::Served
        } else {
            ConnectionEnd::Dropped
        };
        self.disconnect(outcome, fault, false, now, actions);
    }

    /// Takes the node down, and schedules the next connection attempt, unless one `is_connecting` already.
    fn disconnect(
        &mut self,
        outcome: ConnectionEnd,
        fault: Fault,
        is_connecting: bool,
        now: Uptime,
        actions: &mut Vec<Action>,
    ) {
        let delay = self.retries.record(outcome, (self.jitter)());
        self.is_reconnecting = self.retries.expects_quick_reconnect() && !self.hangs(&fault);
        let mut offline = Offline {
            fault: fault.clone(),
            reusable_probe: None,
            has_started_heartbeat: false,
        };
        match &self.phase {
            Phase::Connected(connection) if connection.stale.is_none() => {
                offline.reusable_probe = Some(connection.probed.id);
            }
            Phase::Connecting(before) => {
                offline.reusable_probe = before.reusable_probe;
                offline.has_started_heartbeat = before.has_started_heartbeat;
            }
            _ => {}
        }
        self.status = NodeState::Down(fault.clone());
        actions.push(Action::Disconnect(fault.clone()));
        if !self.is_reconnecting {
            offline.reusable_probe = None;
            // The eligibility of other nodes may be waiting for this node's reply (M6).
            if !offline.has_started_heartbeat {
                offline.has_started_heartbeat = true;
                actions.push(Action::StartHeartbeat);
            }
        }
        if matches!(&fault, Fault::Unfit(unfit) if unfit.is_passing()) {
            actions.push(Action::Log(Notice::Unfit(fault.clone())));
        }
        if self.outage != Outage::None {
            self.outage = Outage::Logged;
        } else if self.is_reconnecting {
            actions.extend(self.connection().map(|_| Action::Log(Notice::Closed(fault))));
        } else {
            self.outage = Outage::Logged;
            actions.push(Action::Log(Notice::Unreachable(fault)));
        }
        self.phase = if is_connecting {
            Phase::Connecting(offline)
        } else {
            Phase::BackingOff(offline, now + delay)
        };
    }

    /// Returns whether the connection, or the attempt, that ends with `fault` shows a server that hangs. No caller waits for it (D3).
    fn hangs(&self, fault: &Fault) -> bool {
        match &self.phase {
            Phase::Connected(_) => self.is_suspect() && fault.has_cause(Cause::SlowReply),
            _ => !self.is_reconnecting || fault.has_cause(Cause::ConnectTimeout),
        }
    }

    /// Records that the probe results of a connection are outdated (R1).
    fn mark_stale(&mut self, id: ConnectionId, fault: Fault) {
        match &mut self.phase {
            // A migrating slot is the more helpful explanation, so a later event does not replace it.
            Phase::Connected(connection)
                if connection.probed.id == id
                    && !connection
                        .stale
                        .as_ref()
                        .is_some_and(|fault| fault.has_cause(Cause::SlotMoving)) =>
            {
                connection.stale = Some(fault);
            }
            Phase::Connecting(offline) | Phase::BackingOff(offline, _)
                if offline.reusable_probe == Some(id) =>
            {
                offline.reusable_probe = None;
            }
            _ => {}
        }
    }

    fn on_rolled_back(&mut self, incarnation: IncarnationId) {
        self.rejected_incarnation = Some(incarnation);
        if self.incarnation != Some(incarnation) {
            return;
        }
        match &mut self.phase {
            Phase::Connected(connection) => {
                connection.stale.get_or_insert_with(Fault::server_changed);
            }
            Phase::Connecting(offline) | Phase::BackingOff(offline, _) => offline.reusable_probe = None,
            Phase::Stopped(_) => {}
        }
    }

    /// Voids the node's votes, and counts no further ones until a heartbeat has succeeded.
    fn void_eligibility(&mut self) {
        self.eligibility = Eligibility {
            is_address_in_doubt: self.eligibility.is_address_in_doubt,
            ..Eligibility::pending()
        };
        self.epoch += 1;
    }

    /// Adopts a heartbeat's decision, unless the connection has changed to another incarnation since the heartbeat began.
    fn set_eligibility(&mut self, incarnation: IncarnationId, mut eligibility: Eligibility, now: Uptime) {
        let Phase::Connected(connection) = &self.phase else {
            return;
        };
        if connection.probed.incarnation != incarnation {
            return;
        }
        eligibility.is_address_in_doubt = self.eligibility.is_address_in_doubt;
        if eligibility.voids_votes_of(&self.eligibility, now) {
            self.epoch += 1;
        }
        self.is_reconnecting &= eligibility.awaits_other_nodes;
        self.eligibility = eligibility;
        self.status = NodeState::Up {
            warnings: connection.probed.warnings.clone(),
        };
    }

    /// An eligible node stays up without a new registration. Its votes stop counting when its eligibility expires (M3).
    fn on_registration_failed(&mut self, fault: &Fault) {
        if matches!(fault, Fault::UnknownFormat { .. }) {
            self.eligibility.unreadable = Some(fault.clone());
        }
        if !self.eligibility.is_registered && self.connection().is_some() {
            self.is_reconnecting = false;
            self.status = NodeState::Down(fault.clone());
        }
    }

    fn on_heartbeat_failed(&mut self, id: ConnectionId, fault: Fault, now: Uptime) {
        self.on_registration_failed(&fault);
        // Once an unconfirmed master has stopped voting, reconnect: the failed lookup tells users why the node is down (G2).
        let is_unconfirmed_master = self.has_discovery && self.is_recovering(now);
        if is_unconfirmed_master
            && matches!(fault, Fault::Timeout { .. })
            && let Some(connection) = self.connection()
        {
            self.mark_stale(id, connection.silence());
        } else if is_unconfirmed_master && matches!(fault, Fault::Disconnected { .. }) {
            self.mark_stale(id, fault);
        } else if fault.shows_changed_server() || is_unconfirmed_master {
            self.mark_stale(id, Fault::server_changed());
        }
    }
}

impl Connection {
    /// The name of a slot or a group does not tell which server is silent.
    fn silence(&self) -> Fault {
        match &self.probed.master {
            Some(master) => Fault::silence().at_server(&format!("its master {master}")),
            None => Fault::silence(),
        }
    }

    /// If two connections in a row hang after the probe, the server is at fault, and a third would hang as well (R3).
    fn hangs_again(&self) -> bool {
        self.follows_hang && !self.has_replied
    }

    fn may_be_slow(&self, now: Uptime) -> bool {
        now < self.awaited_until && !self.hangs_again()
    }

    fn is_being_replaced(&self) -> bool {
        matches!(
            self.liveness,
            Liveness::Replacing {
                is_connecting: true,
                ..
            }
        )
    }

    /// Opens a second connection beside this suspect one, unless the previous attempt was too recent.
    fn start_replacement(&mut self, now: Uptime, actions: &mut Vec<Action>) {
        debug_assert_eq!(self.liveness, Liveness::Suspect);
        if now < self.replaceable_from {
            return;
        }
        self.replace_until(now + REPLACEMENT_TIMEOUT, actions);
    }

    /// The server may only be slow, so the connection stays in use. Repeats the replacement if that has failed.
    fn keep_replacing(&mut self, now: Uptime, actions: &mut Vec<Action>) {
        self.replace_until(self.awaited_until.min(now + REPLACEMENT_TIMEOUT), actions);
    }

    fn replace_until(&mut self, deadline: Uptime, actions: &mut Vec<Action>) {
        let is_connecting = !self.hangs_again();
        if is_connecting && !self.is_being_replaced() {
            actions.push(Action::Connect {
                may_skip_probe: false,
            });
        }
        self.replaceable_from = deadline;
        self.liveness = Liveness::Replacing {
            deadline,
            is_connecting,
        };
    }
}
