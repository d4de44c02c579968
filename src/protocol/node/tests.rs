use std::time::Duration;

use super::eligibility::Eligibility;
use super::event::{Action, ConnectionId, Event, Notice, Probed};
use super::fault::{Fault, Unfit};
use super::machine::{NodeMachine, NodeState};
use super::uptime::Uptime;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::timeouts::{
    MIN_RECONNECT_DELAY, MIN_RECONNECT_DELAY_AFTER_HANG, REPLACEMENT_TIMEOUT, STABLE_CONNECTION_AGE,
};

const PERIOD: Duration = Duration::from_secs(5);
const MILLI: Duration = Duration::from_millis(1);
const FULL_PROBE: Action = Action::Connect {
    may_skip_probe: false,
};
const SHORT_PROBE: Action = Action::Connect { may_skip_probe: true };

/// A node's state machine, with the clock and the connection IDs that the I/O code would keep.
#[derive(Clone)]
struct Node {
    machine: NodeMachine,
    now: Uptime,
    connection: ConnectionId,
}

fn risky() -> super::event::Warning {
    super::event::Warning {
        text: "risky".into(),
        is_about_persistence: false,
    }
}

fn incarnation(number: u128) -> IncarnationId {
    IncarnationId::from(number)
}

fn broken() -> Fault {
    Fault::disconnected("broken")
}

fn up() -> NodeState {
    NodeState::Up {
        warnings: vec![risky()],
    }
}

impl Node {
    fn new(has_discovery: bool) -> Node {
        Node {
            machine: NodeMachine::new(has_discovery, || 0),
            now: Uptime::default(),
            connection: ConnectionId::default(),
        }
    }

    /// Returns a node that is connected to a server with incarnation 1, has replied, and votes.
    fn voting(has_discovery: bool) -> Node {
        let mut node = Node::new(has_discovery);
        node.connect(1);
        node.send(Event::Replied { served_locks: true });
        node.make_eligible(1);
        node
    }

    fn send(&mut self, event: Event) -> Vec<Action> {
        self.machine.handle(event, self.now)
    }

    fn probe(&mut self, number: u128) -> Probed {
        self.connection.0 += 1;
        Probed {
            master: Some("a:1".into()),
            id: self.connection,
            incarnation: incarnation(number),
            warnings: vec![risky()],
        }
    }

    fn connect(&mut self, number: u128) -> Vec<Action> {
        let probed = self.probe(number);
        self.send(Event::Connected(probed))
    }

    fn eligibility(&self) -> Eligibility {
        Eligibility {
            is_registered: true,
            fresh_until: Some(self.now + PERIOD),
            ..Eligibility::pending()
        }
    }

    fn make_eligible(&mut self, number: u128) {
        self.send(Event::HeartbeatSucceeded(incarnation(number), self.eligibility()));
    }

    fn timer(&self) -> Option<Duration> {
        self.machine.next_timeout().map(|at| at.since(self.now))
    }

    /// Advances the clock to the machine's timer, and fires it.
    fn expire(&mut self) -> Vec<Action> {
        self.now = self.now + self.timer().expect("a timer");
        self.send(Event::Timeout)
    }

    fn votes(&self) -> bool {
        self.machine.offline_fault().is_none()
            && self
                .machine
                .eligibility()
                .rejects_grants(true, self.now)
                .is_none()
    }

    fn is_recovering(&self) -> bool {
        self.machine.is_recovering(self.now)
    }
}

#[test]
fn first_connection_votes_after_a_heartbeat() {
    let mut node = Node::new(false);
    assert!(node.is_recovering() && node.timer().is_none());
    let actions = node.connect(1);
    assert_eq!(
        actions,
        [
            Action::UseConnection { keeps_queue: false },
            Action::StartHeartbeat
        ]
    );
    assert_eq!(node.machine.status(), &NodeState::Connecting);
    assert!(!node.votes());
    node.make_eligible(1);
    assert_eq!(node.machine.status(), &up());
    assert_eq!(node.machine.incarnation(), Some(incarnation(1)));
    assert!(node.votes() && !node.is_recovering() && node.timer().is_none());
}

#[test]
fn fail_over_voids_votes_and_needs_new_eligibility() {
    let mut node = Node::voting(true);
    let epoch = node.machine.epoch();
    assert_eq!(node.send(Event::MasterChanged(node.connection)), []);
    assert!(node.is_recovering());
    assert_eq!(node.timer(), Some(Duration::ZERO));
    assert_eq!(node.expire()[0], Action::Disconnect(Fault::server_changed()));
    assert_eq!(node.expire(), [FULL_PROBE]);
    assert_eq!(node.connect(2)[0], Action::UseConnection { keeps_queue: false });
    assert_eq!(node.machine.epoch(), epoch + 1);
    // A late heartbeat reply from the old master must not make the new master's votes count.
    node.make_eligible(1);
    assert!(!node.votes() && node.is_recovering());
    node.make_eligible(2);
    assert!(node.votes() && !node.is_recovering());
}

#[test]
fn unconfirmed_master_is_dropped_when_its_eligibility_expires() {
    for has_discovery in [true, false] {
        let mut node = Node::voting(has_discovery);
        node.send(Event::HeartbeatFailed(node.connection, broken()));
        assert!(node.votes() && node.timer().is_none());
        node.now = node.now + PERIOD;
        assert!(!node.votes() && node.is_recovering());
        node.send(Event::HeartbeatFailed(node.connection, broken()));
        assert_eq!(node.machine.status(), &up());
        assert_eq!(node.timer().is_some(), has_discovery);
    }
}

#[test]
fn silent_master_is_reported_as_silent() {
    let mut node = Node::voting(true);
    node.now = node.now + PERIOD;
    node.send(Event::HeartbeatFailed(
        node.connection,
        Fault::Timeout { after: PERIOD },
    ));
    let silence = Fault::silence().at_server("its master a:1");
    assert!(
        silence
            .to_string()
            .ends_with("its master a:1: no answer for too long")
    );
    assert_eq!(node.expire()[0], Action::Disconnect(silence));
}

#[test]
fn closed_connection_resumes_without_a_heartbeat() {
    let mut node = Node::voting(false);
    let epoch = node.machine.epoch();
    let actions = node.send(Event::ConnectionBroken(broken()));
    assert_eq!(
        actions,
        [
            Action::Disconnect(broken()),
            Action::Log(Notice::Closed(broken()))
        ]
    );
    assert_eq!(node.machine.offline_fault(), Some(&broken()));
    assert!(node.is_recovering());
    assert_eq!(node.send(Event::Timeout), [], "the backoff is not over");
    assert_eq!(node.timer(), Some(MIN_RECONNECT_DELAY));
    assert_eq!(node.expire(), [SHORT_PROBE]);
    assert_eq!(node.connect(1), [Action::UseConnection { keeps_queue: true }]);
    assert!(node.votes() && node.machine.epoch() == epoch);
    assert_eq!(node.timer(), None);
}

#[test]
fn expired_eligibility_starts_a_heartbeat_on_reconnect() {
    let mut node = Node::voting(false);
    node.send(Event::ConnectionBroken(broken()));
    node.expire();
    node.now = node.now + PERIOD;
    assert_eq!(
        node.connect(1),
        [
            Action::UseConnection { keeps_queue: true },
            Action::StartHeartbeat
        ]
    );
}

#[test]
fn lasting_outage_starts_one_heartbeat_and_logs_once() {
    let mut node = Node::voting(false);
    let mut all = node.send(Event::ConnectionBroken(broken()));
    let mut attempts = Vec::new();
    for _ in 0..5 {
        attempts.extend(node.expire());
        all.extend(node.send(Event::ConnectFailed(broken())));
    }
    assert_eq!(
        attempts,
        [SHORT_PROBE, SHORT_PROBE, SHORT_PROBE, FULL_PROBE, FULL_PROBE]
    );
    all.retain(|action| !matches!(action, Action::Disconnect(_)));
    assert_eq!(
        all,
        [
            Action::Log(Notice::Closed(broken())),
            Action::StartHeartbeat,
            Action::Log(Notice::Unreachable(broken()))
        ]
    );
    assert!(!node.is_recovering());
    node.expire();
    node.connect(1);
    assert_eq!(node.send(Event::Timeout), [], "the connection is not stable yet");
    assert_eq!(node.timer(), Some(STABLE_CONNECTION_AGE));
    assert_eq!(node.expire(), [Action::Log(Notice::ReachableAgain)]);
}

#[test]
fn demoted_master_is_logged() {
    let replica = Fault::Unfit(Unfit::Replica);
    let actions = Node::new(false).send(Event::ConnectFailed(replica.clone()));
    assert!(
        actions.contains(&Action::Log(Notice::Unfit(replica))),
        "{actions:?}"
    );
}

#[test]
fn only_early_drops_lengthen_the_back_off() {
    let delay_after = |age, served_locks| {
        let mut node = Node::new(false);
        node.machine = NodeMachine::new(false, || u32::MAX);
        node.connect(1);
        node.send(Event::Replied { served_locks });
        node.send(Event::Replied { served_locks: false });
        node.now = node.now + age;
        node.send(Event::ConnectionBroken(broken()));
        node.timer().unwrap()
    };
    let shortest = delay_after(MILLI, true);
    assert_eq!(delay_after(STABLE_CONNECTION_AGE + MILLI, false), shortest);
    assert!(delay_after(STABLE_CONNECTION_AGE, false) > shortest);
}

#[test]
fn slow_server_keeps_its_connection() {
    let mut node = Node::voting(false);
    assert_eq!(node.send(Event::ReplyOverdue), [FULL_PROBE]);
    assert_eq!(node.send(Event::ReplyOverdue), []);
    assert_eq!(node.send(Event::Timeout), [], "the deadline has not come");
    assert!(node.machine.is_suspect());
    assert_eq!(
        node.send(Event::Replied { served_locks: true }),
        [Action::CancelConnect]
    );
    assert!(!node.machine.is_suspect());
    // The next attempt to replace the connection waits until the first attempt's timeout has passed.
    assert_eq!(node.send(Event::ReplyOverdue), []);
    assert_eq!(node.timer(), Some(REPLACEMENT_TIMEOUT));
    assert_eq!(node.expire(), [FULL_PROBE]);
}

#[test]
fn silent_connection_is_replaced_without_an_outage() {
    let mut node = Node::voting(false);
    node.send(Event::ReplyOverdue);
    assert_eq!(
        node.connect(1),
        [
            Action::Log(Notice::Replaced),
            Action::UseConnection { keeps_queue: true }
        ]
    );
    assert!(node.votes() && node.timer().is_none());
}

#[test]
fn slow_replacement_continues_after_the_node_is_down() {
    let mut node = Node::voting(false);
    node.send(Event::ReplyOverdue);
    let actions = node.expire();
    assert!(
        matches!(actions[..], [Action::Disconnect(_), Action::StartHeartbeat, _]),
        "{actions:?}"
    );
    assert!(node.timer().is_none() && !node.is_recovering());
}

#[test]
fn failed_replacement_waits_for_the_deadline() {
    let mut node = Node::voting(false);
    node.send(Event::ReplyOverdue);
    assert_eq!(
        node.send(Event::ConnectFailed(broken())),
        [Action::Log(Notice::ReplacementFailed(broken()))]
    );
    assert!(node.votes());
    node.expire();
    assert_eq!(node.timer(), Some(MIN_RECONNECT_DELAY));
}

#[test]
fn server_that_hangs_twice_gets_no_third_connection() {
    let mut node = Node::new(false);
    node.connect(1);
    assert_eq!(node.send(Event::ReplyOverdue), [FULL_PROBE]);
    node.connect(1);
    let mut replying = node.clone();
    assert_eq!(node.send(Event::ReplyOverdue), []);
    node.expire();
    assert_eq!(node.timer(), Some(MIN_RECONNECT_DELAY_AFTER_HANG));
    replying.send(Event::Replied { served_locks: false });
    assert_eq!(replying.send(Event::ReplyOverdue), [FULL_PROBE]);
}

#[test]
fn moved_address_switches_connections() {
    let mut node = Node::voting(false);
    node.send(Event::ReplyOverdue);
    let probed = node.probe(2);
    let actions = node.send(Event::AddressChanged(probed));
    assert!(
        matches!(
            actions[..],
            [
                Action::CancelConnect,
                Action::Disconnect(_),
                Action::UseConnection { keeps_queue: false },
                Action::StartHeartbeat
            ]
        ),
        "{actions:?}"
    );
    assert!(matches!(node.machine.status(), NodeState::Down(_)));
}

#[test]
fn exchange_of_names_voids_votes_at_once() {
    for is_connected in [true, false] {
        let mut node = Node::voting(false);
        if !is_connected {
            node.send(Event::ConnectionBroken(broken()));
        }
        let epoch = node.machine.epoch();
        node.send(Event::NamesExchanged);
        assert!(node.machine.epoch() > epoch && !node.votes());
        assert!(node.machine.offline_fault().is_some());
    }
}

#[test]
fn events_of_an_old_connection_are_ignored() {
    let mut node = Node::voting(false);
    let old = node.connection;
    node.send(Event::ReplyOverdue);
    node.connect(1);
    node.send(Event::ServerChanged(old));
    assert_eq!(node.timer(), None);
    node.send(Event::ConnectionBroken(broken()));
    let mut changed = node.clone();
    node.send(Event::ServerChanged(old));
    assert_eq!(node.expire(), [SHORT_PROBE]);
    changed.send(Event::ServerChanged(changed.connection));
    assert_eq!(changed.expire(), [FULL_PROBE]);
}

#[test]
fn moving_slot_stays_the_reason() {
    let mut node = Node::voting(true);
    node.send(Event::ServerChanged(node.connection));
    node.send(Event::SlotMoved(node.connection));
    node.send(Event::ServerChanged(node.connection));
    assert_eq!(node.expire()[0], Action::Disconnect(Fault::slot_moving()));
}

#[test]
fn rolled_back_incarnation_is_never_kept() {
    let mut node = Node::voting(false);
    node.send(Event::RolledBack(incarnation(7)));
    assert_eq!(node.timer(), None);
    node.send(Event::RolledBack(incarnation(1)));
    assert_eq!(node.machine.rejected_incarnation(), Some(incarnation(1)));
    node.expire();
    assert_eq!(node.expire(), [FULL_PROBE]);
    // This connection's checks began before the client noticed that the server's data went back in time, so they are
    // outdated.
    node.connect(1);
    assert!(!node.votes());
    assert_eq!(node.timer(), Some(Duration::ZERO));
}

#[test]
fn failed_first_heartbeat_takes_the_node_down() {
    let mut node = Node::new(false);
    node.send(Event::HeartbeatFailed(node.connection, broken()));
    assert_eq!(node.machine.status(), &NodeState::Connecting);
    node.connect(1);
    node.send(Event::RegistrationFailed(Fault::OutOfMemory));
    assert_eq!(node.machine.status(), &NodeState::Down(Fault::OutOfMemory));
    let unknown = Fault::UnknownFormat { key: "key".into() };
    node.send(Event::HeartbeatFailed(node.connection, unknown.clone()));
    assert_eq!(node.machine.status(), &NodeState::Down(unknown.clone()));
    assert_eq!(node.machine.eligibility().unreadable, Some(unknown));
    assert_eq!(node.timer(), None);
    node.send(Event::HeartbeatFailed(node.connection, Fault::ReadOnly));
    assert_eq!(node.timer(), Some(Duration::ZERO));
}

#[test]
fn worse_eligibility_voids_votes() {
    let mut node = Node::voting(false);
    let epoch = node.machine.epoch();
    node.make_eligible(1);
    assert_eq!(node.machine.epoch(), epoch);
    let disputed = Eligibility {
        replaced_until: Some(node.now + PERIOD),
        ..node.eligibility()
    };
    node.send(Event::HeartbeatSucceeded(incarnation(1), disputed));
    assert_eq!(node.machine.epoch(), epoch + 1);
}

#[test]
fn doubt_about_the_address_voids_votes_and_outlasts_heartbeats_and_reconnects() {
    let mut node = Node::voting(false);
    let epoch = node.machine.epoch();
    assert_eq!(node.send(Event::AddressInDoubt(true)), []);
    assert!(node.machine.epoch() > epoch && node.timer().is_none());
    for number in [1, 2] {
        node.make_eligible(1);
        assert!(!node.votes() && node.is_recovering());
        node.send(Event::ConnectionBroken(broken()));
        node.expire();
        assert!(node.connect(number).contains(&Action::StartHeartbeat));
    }
    node.make_eligible(2);
    assert!(!node.votes());
    node.send(Event::AddressInDoubt(false));
    assert!(node.votes() && !node.is_recovering());
}

#[test]
fn recovery_lasts_while_other_nodes_are_awaited() {
    let mut node = Node::voting(false);
    let waiting = Eligibility {
        is_registered: false,
        awaits_other_nodes: true,
        ..node.eligibility()
    };
    node.send(Event::HeartbeatSucceeded(incarnation(1), waiting.clone()));
    assert!(!node.is_recovering());
    node.send(Event::ConnectionBroken(broken()));
    node.expire();
    node.connect(2);
    node.send(Event::HeartbeatSucceeded(incarnation(2), waiting));
    assert!(node.is_recovering());
}

#[test]
fn stopped_node_ignores_events() {
    let mut node = Node::voting(false);
    assert_eq!(
        node.send(Event::Stopped(Fault::NoMember)),
        [Action::Disconnect(Fault::NoMember)]
    );
    assert_eq!(node.connect(1), []);
    assert_eq!(node.machine.status(), &NodeState::Down(Fault::NoMember));
    assert!(!node.is_recovering() && node.timer().is_none());
}

/// The state of the connections, as the I/O code can derive it from the machine's actions alone.
#[derive(Clone, Copy)]
struct Sockets {
    is_connecting: bool,
    is_connected: bool,
    /// The incarnation that a heartbeat has made eligible, unless a later connection found another one.
    eligible: Option<u128>,
}

/// Follows every sequence of `depth` events that a driver can produce, and returns how many states it has checked.
fn explore(node: &Node, sockets: Sockets, depth: u32) -> usize {
    assert_eq!(sockets.is_connected, node.machine.offline_fault().is_none());
    assert!(
        sockets.is_connected || sockets.is_connecting || node.timer().is_some(),
        "the node would stay down"
    );
    if node.votes() {
        assert_eq!(sockets.eligible.map(incarnation), node.machine.incarnation());
    }
    if depth == 0 {
        return 1;
    }
    let mut checked = 1;
    for choice in 0..12 {
        let (mut next, mut after) = (node.clone(), sockets);
        let actions = match choice {
            0 | 1 if sockets.is_connecting => {
                after.is_connecting = false;
                after.eligible = sockets.eligible.filter(|eligible| *eligible == choice);
                next.connect(choice)
            }
            2 if sockets.is_connecting => {
                after.is_connecting = false;
                next.send(Event::ConnectFailed(broken()))
            }
            3 if sockets.is_connected => next.send(Event::ConnectionBroken(broken())),
            4 if sockets.is_connected => next.send(Event::ReplyOverdue),
            5 if sockets.is_connected => next.send(Event::Replied { served_locks: true }),
            6 if sockets.is_connected => {
                after.eligible = None;
                let probed = next.probe(2);
                next.send(Event::AddressChanged(probed))
            }
            7 => next.send(Event::MasterChanged(node.connection)),
            8 => next.send(Event::HeartbeatFailed(node.connection, broken())),
            9 => {
                if sockets.is_connected && node.machine.incarnation() == Some(incarnation(1)) {
                    after.eligible = Some(1);
                }
                next.send(Event::HeartbeatSucceeded(incarnation(1), node.eligibility()))
            }
            10 if node.timer().is_some() => next.expire(),
            11 if !sockets.is_connected => {
                after.eligible = sockets.eligible.filter(|eligible| *eligible == 1);
                let probed = next.probe(1);
                next.send(Event::Recovered(probed))
            }
            _ => continue,
        };
        for action in actions {
            match action {
                Action::Connect { .. } | Action::CancelConnect => {
                    let starts = action != Action::CancelConnect;
                    assert_ne!(after.is_connecting, starts, "one attempt at a time");
                    after.is_connecting = starts;
                }
                Action::UseConnection { .. } => after.is_connected = true,
                Action::Disconnect(_) => after.is_connected = false,
                Action::StartHeartbeat | Action::Log(_) => {}
            }
        }
        if next.machine.incarnation() != node.machine.incarnation() {
            assert!(
                next.machine.epoch() > node.machine.epoch(),
                "votes of another incarnation are void"
            );
        }
        checked += explore(&next, after, depth - 1);
    }
    checked
}

#[test]
fn invariants_hold_for_every_event_sequence() {
    let sockets = Sockets {
        is_connecting: true,
        is_connected: false,
        eligible: None,
    };
    assert!(explore(&Node::new(true), sockets, 7) > 100_000);
}
