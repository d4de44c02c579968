use super::*;
use crate::protocol::set::record::NodeReading;

const SECOND: Duration = Duration::from_secs(1);
const PERIOD: Duration = Duration::from_secs(5);
const ADDRESSES: [&str; 3] = ["a", "b", "c"];

/// A client of the nodes a, b and c, which have the incarnations 0, 1 and 2.
struct Client {
    membership: Membership,
    now: Uptime,
    /// What the nodes store.
    set_records: [Option<MembershipRecord>; 3],
}

impl Client {
    fn new() -> Client {
        let mut membership = Membership::new(Rules {
            window: 6 * PERIOD,
            is_window_set: false,
            longest_lease_ttl: 6 * PERIOD,
            is_guarded: true,
            accepts_eviction: false,
            eviction_advice: None,
            participation: Participation::Full,
        });
        membership.set_nodes(ADDRESSES.into_iter().map(Arc::from), None);
        Client {
            membership,
            set_records: Default::default(),
            now: Uptime::default(),
        }
    }

    /// Returns a client for which the votes of all nodes count.
    fn eligible() -> Client {
        let mut client = Client::new();
        let eligibilities = client.beat([0, 1, 2].map(answer));
        assert!(
            eligibilities
                .iter()
                .all(|(_, it)| rejection(it, client.now).is_none())
        );
        client
    }

    /// Runs a heartbeat in which all nodes are connected, but only `answers` arrive. Returns whether each node's votes count.
    fn beat(&mut self, answers: impl IntoIterator<Item = HeartbeatAnswer>) -> Vec<(usize, Eligibility)> {
        let mut answers = Vec::from_iter(answers);
        let mut connected: Vec<(usize, IncarnationId)> =
            (0..3).map(|number| (number, incarnation(number))).collect();
        for answer in &mut answers {
            answer.registered.node.set_record = self.set_records[answer.number].clone();
            connected[answer.number].1 = answer.incarnation;
        }
        let start = self.membership.begin(self.now, connected.iter().copied());
        self.membership.check_conflicts(self.now, &start.view, &answers);
        let decisions = self
            .membership
            .decide(self.now, self.now, &start.view, &connected, &answers);
        for (answer, (record, _)) in answers
            .iter()
            .zip(self.membership.records_and_guards(&start.view, &answers))
        {
            self.set_records[answer.number] = Some(record);
        }
        let eligibility = |(number, decision)| match decision {
            Decision::SetEligibility(_, eligibility) => Some((number, eligibility)),
            Decision::OutOfMemory => None,
        };
        decisions.into_iter().filter_map(eligibility).collect()
    }

    fn beat_after(&mut self, pause: Duration, answer: HeartbeatAnswer) -> Option<Eligibility> {
        self.now = self.now + pause;
        self.beat([answer]).pop().map(|(_, eligibility)| eligibility)
    }

    /// Asserts that the node's grants are rejected for the reason `why` until the other client's registration expires, ten
    /// seconds later. Only this node answers meanwhile.
    fn assert_rejected_until_list_expires(&mut self, number: usize, why: &str) {
        for _ in 0..3 {
            let silent = self.beat_after(3 * SECOND, answer(number)).unwrap();
            assert_eq!(rejection(&silent, self.now), Some(why));
        }
        let over = self.beat_after(SECOND, answer(number)).unwrap();
        assert_eq!(rejection(&over, self.now), None);
    }
}

fn incarnation(number: usize) -> IncarnationId {
    IncarnationId::from(number as u128)
}

/// Returns the answer of a node that has stored this client's registration.
fn answer(number: usize) -> HeartbeatAnswer {
    HeartbeatAnswer {
        number,
        incarnation: incarnation(number),
        registered: Registered {
            added: true,
            is_full: false,
            replication: None,
            replicas: 0,
            has_backlog: false,
            acceptor: String::new(),
            is_declared_new: false,
            registered_at_millis: 0,
            node: NodeReading {
                record: format!("1 {} {1:016} {1:016} + run -", incarnation(number), 0)
                    .parse()
                    .unwrap(),
                set_record: None,
                now: 60_000_000,
                may_evict: false,
                evictions: None,
            },
            others: Vec::new(),
        },
    }
}

/// Adds another client's registration to the answer. It expires in ten seconds.
fn beside(mut answer: HeartbeatAnswer, list: &[(usize, &str)]) -> HeartbeatAnswer {
    let node = |(id, address): &(usize, &str)| (Some(incarnation(*id)), Arc::from(*address));
    let view = View::new(list.iter().map(node));
    answer.registered.others = vec![OtherView {
        text: view.to_string(),
        view,
        remaining: 10 * SECOND,
        fresh: 5 * SECOND,
        user: "somebody".into(),
    }];
    answer
}

fn rejection(eligibility: &Eligibility, now: Uptime) -> Option<&'static str> {
    eligibility.rejects_grants(true, now).map(|fault| match fault {
        crate::node::Fault::OtherNodes(_) => "other nodes",
        crate::node::Fault::Replaced { .. } => "replaced",
        crate::node::Fault::Unsettled { .. } => "unsettled",
        crate::node::Fault::Unregistered => "unregistered",
        _ => "something else",
    })
}

#[test]
fn conflict_lasts_while_its_node_is_silent() {
    let mut client = Client::eligible();
    let other = [(0, "a"), (1, "b"), (2, "c"), (3, "d"), (4, "e")];
    let met = client.beat_after(SECOND, beside(answer(0), &other)).unwrap();
    assert_eq!(rejection(&met, client.now), Some("other nodes"));
    client.assert_rejected_until_list_expires(1, "other nodes");
}

/// Nodes store a view beside each view that the client calls compatible. A conflicting one would stop the earlier clients.
#[test]
fn late_node_can_make_a_compatible_view_conflict() {
    // Until c answers, d may be another address of c.
    let other = [(0, "a"), (1, "b"), (3, "d")];
    for (at_c, stays_compatible) in [(3, true), (2, false)] {
        let Client {
            mut membership, now, ..
        } = Client::new();
        let start = membership.begin(now, [(0, incarnation(0))].into_iter());
        assert!(!membership.check_conflicts(now, &start.view, &[beside(answer(0), &other)]));
        assert_eq!(membership.compatible().len(), 1);

        membership.begin(now, [0, 1, at_c].map(incarnation).into_iter().enumerate());
        assert_eq!(membership.compatible().len(), usize::from(stays_compatible));
    }
}

#[test]
fn dispute_lasts_until_the_other_view_expires() {
    let mut client = Client::eligible();
    let other = [(7, "a"), (1, "b"), (2, "c")];
    client.now = client.now + SECOND;
    let met = client.beat([answer(0), beside(answer(1), &other)]);
    let of = |eligibilities: &[(usize, Eligibility)], number: usize| {
        rejection(&eligibilities[number].1, client.now)
    };
    assert_eq!((of(&met, 0), of(&met, 1)), (Some("replaced"), None));
    client.assert_rejected_until_list_expires(0, "replaced");
}

#[test]
fn dispute_ends_with_its_incarnation() {
    let mut client = Client::eligible();
    let other = [(7, "a"), (1, "b"), (2, "c")];
    client.now = client.now + SECOND;
    client.beat([answer(0), beside(answer(1), &other)]);
    // Node a now has the incarnation that the other client saw there, and the other client's registration is gone.
    let replaced = |number| HeartbeatAnswer {
        incarnation: if number == 0 {
            incarnation(7)
        } else {
            incarnation(number)
        },
        ..answer(number)
    };
    client.now = client.now + SECOND;
    let after = client.beat([0, 1, 2].map(replaced));
    assert_eq!(rejection(&after[0].1, client.now), None);
}

#[test]
fn only_the_first_client_waits_for_silent_nodes() {
    let mut first = Client::new();
    let early = first.beat_after(SECOND, answer(0)).unwrap();
    assert_eq!(rejection(&early, first.now), Some("unsettled"));
    let settled = first.beat_after(3 * SECOND, answer(0)).unwrap();
    assert_eq!(rejection(&settled, first.now), None);
    let mut second = Client {
        set_records: first.set_records,
        ..Client::new()
    };
    let at_once = second.beat_after(SECOND, answer(0)).unwrap();
    assert_eq!(rejection(&at_once, second.now), None);
}

#[test]
fn unreachable_incarnation_leaves_the_view() {
    let mut client = Client::eligible();
    for (pause, known) in [(PERIOD, 3), (SECOND, 1)] {
        client.now = client.now + pause;
        let start = client
            .membership
            .begin(client.now, [(0, incarnation(0))].into_iter());
        assert_eq!(start.view.known(), known);
    }
}

#[test]
fn new_incarnation_waits_for_all_voting_nodes() {
    let mut client = Client::eligible();
    let new = || HeartbeatAnswer {
        incarnation: incarnation(7),
        ..answer(0)
    };
    client.now = client.now + SECOND;
    let one_silent = client.beat([new(), answer(1)]);
    assert_eq!(rejection(&one_silent[0].1, client.now), Some("unregistered"));
    // Once the silent node has missed heartbeats for too long, its votes do not count, so its reply is not needed.
    client.now = client.now + PERIOD;
    let still_silent = client.beat([new(), answer(1)]);
    assert_eq!(rejection(&still_silent[0].1, client.now), None);
}

#[test]
fn full_node_keeps_only_its_old_eligibility() {
    let full = || HeartbeatAnswer {
        registered: Registered {
            added: false,
            is_full: true,
            ..answer(0).registered
        },
        ..answer(0)
    };
    assert!(Client::new().beat_after(SECOND, full()).is_none());
    let mut client = Client::eligible();
    let eligibility = client.beat_after(SECOND, full()).unwrap();
    assert_eq!(rejection(&eligibility, client.now), None);
}

#[test]
fn lost_registration_reveals_a_rollback() {
    let mut client = Client::new();
    let mut remembers = |number: usize, registered_at_millis, now_millis: i64| {
        let mut registered = answer(0).registered;
        (registered.registered_at_millis, registered.node.now) = (registered_at_millis, now_millis * 1_000);
        client
            .membership
            .has_kept_registration(0, incarnation(number), &registered, 10 * SECOND)
    };
    assert!(remembers(0, 0, 1_000));
    assert!(remembers(0, 1_000, 2_000));
    // The node reports an older entry than the one written last, so its data has gone back in time.
    assert!(!remembers(0, 1_000, 3_000));
    // The entry that was written at 3 s has expired by 13 s, so it may be missing.
    assert!(remembers(0, 0, 13_000));
    // A server with another incarnation never had this client's registration.
    assert!(remembers(7, 0, 14_000));
}

#[test]
fn view_keeps_its_incarnations_during_an_exchange() {
    let mut client = Client::eligible();
    let mut view = |connected: &[(usize, usize)]| {
        let connected = connected
            .iter()
            .map(|(number, server)| (*number, incarnation(*server)));
        client.membership.begin(client.now, connected).view
    };
    let before = view(&[]);
    let moves = [(0, 1), (1, 2), (2, 0)];
    for moved in 1..=moves.len() {
        let replaced = Vec::new();
        assert_eq!(
            view(&moves[..moved]).compare(&before),
            Difference::SameNodes { replaced }
        );
    }
}

#[test]
fn conflict_shows_how_the_lists_differ() {
    let message = |list: &[(usize, &str)]| {
        let mut client = Client::eligible();
        client.beat([beside(answer(0), list)]);
        client.membership.conflict.unwrap().details.to_string()
    };
    let text = message(&[(0, "a"), (1, "b"), (9, "d")]);
    assert!(
        text.contains(": only this client's list has c; only the other list has d."),
        "{text}"
    );
    let text = message(&[(0, "a"), (9, "b"), (1, "c")]);
    let servers = "only this client's list has the server that it found at c; only the other list has the server that it found at b";
    assert!(
        text.contains("the addresses are the same") && text.contains(servers),
        "{text}"
    );
}
