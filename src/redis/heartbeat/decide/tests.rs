use super::*;
use crate::protocol::set::record::Sighting;
use crate::sys::clock::Clock;

const SECOND: Duration = Duration::from_secs(1);
const PERIOD: Duration = Duration::from_secs(5);
const ADDRESSES: [&str; 3] = ["a", "b", "c"];

/// A client of the nodes a, b and c, which have the incarnations 0, 1 and 2.
struct Client {
    membership: Membership,
    now: Moment,
    /// What the nodes store.
    set_records: [Option<SetRecord>; 3],
}

impl Client {
    fn new() -> Client {
        let mut membership = Membership::new(Rules {
            window: 6 * PERIOD,
            is_window_set: false,
            longest_ttl: 6 * PERIOD,
            is_guarded: true,
            accepts_eviction: false,
            participation: Participation::Full,
        });
        membership.set_nodes(ADDRESSES.into_iter().map(Arc::from), None);
        Client {
            membership,
            set_records: Default::default(),
            now: Clock::new(Arc::new(|| Duration::ZERO)).now(),
        }
    }

    /// Returns a client for which the votes of all nodes count.
    fn admitted() -> Client {
        let mut client = Client::new();
        let admissions = client.beat([0, 1, 2].map(answer));
        assert!(
            admissions
                .iter()
                .all(|(_, it)| objection(it, client.now).is_none())
        );
        client
    }

    /// Runs a heartbeat in which all nodes are connected and these answer. Returns their admissions.
    fn beat(&mut self, answers: impl IntoIterator<Item = HeartbeatAnswer>) -> Vec<(usize, Admission)> {
        let mut answers = Vec::from_iter(answers);
        let mut connected: Vec<(usize, IncarnationId)> =
            (0..3).map(|number| (number, incarnation(number))).collect();
        for answer in &mut answers {
            answer.registered.node.set_record = self.set_records[answer.number].clone();
            connected[answer.number].1 = answer.incarnation;
        }
        let beginning = self.membership.begin(self.now, connected.iter().copied());
        self.membership.judge(self.now, &beginning.view, &answers);
        let decisions = self
            .membership
            .decide(self.now, self.now, &beginning.view, &connected, &answers);
        for (answer, (record, _)) in answers
            .iter()
            .zip(self.membership.guards(&beginning.view, &answers))
        {
            self.set_records[answer.number] = Some(record);
        }
        let admission = |(number, decision): (usize, Decision)| Some((number, decision?.1));
        decisions.into_iter().filter_map(admission).collect()
    }

    fn beat_after(&mut self, pause: Duration, answer: HeartbeatAnswer) -> Option<Admission> {
        self.now = self.now + pause;
        self.beat([answer]).pop().map(|(_, admission)| admission)
    }

    /// Asserts that the objection lasts until the list's end, ten seconds later, while only this node answers.
    fn objects_until_the_end_of_the_list(&mut self, number: usize, why: &str) {
        for _ in 0..3 {
            let silent = self.beat_after(3 * SECOND, answer(number)).unwrap();
            assert_eq!(objection(&silent, self.now), Some(why));
        }
        let over = self.beat_after(SECOND, answer(number)).unwrap();
        assert_eq!(objection(&over, self.now), None);
    }
}

fn incarnation(number: usize) -> IncarnationId {
    IncarnationId::from(number as u128)
}

/// Returns the answer of a node that has taken this client's registration.
fn answer(number: usize) -> HeartbeatAnswer {
    HeartbeatAnswer {
        number,
        incarnation: incarnation(number),
        registered: Registered {
            added: true,
            is_full: false,
            acceptor: String::new(),
            registered_at_millis: 0,
            node: Sighting {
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

/// Adds another list to the answer, in use for ten seconds more.
fn beside(mut answer: HeartbeatAnswer, list: &[(usize, &str)]) -> HeartbeatAnswer {
    let node = |(id, address): &(usize, &str)| (Some(incarnation(*id)), Arc::from(*address));
    let view = View::new(list.iter().map(node));
    answer.registered.others = vec![Other {
        text: view.to_string(),
        view,
        remaining: 10 * SECOND,
        fresh: 5 * SECOND,
        user: "somebody".into(),
    }];
    answer
}

fn objection(admission: &Admission, now: Moment) -> Option<&'static str> {
    admission.objection_to_locks(true, now).map(|fault| match fault {
        crate::node::Fault::OtherNodes(_) => "other nodes",
        crate::node::Fault::Replaced { .. } => "replaced",
        crate::node::Fault::Unsettled { .. } => "unsettled",
        crate::node::Fault::Unregistered => "unregistered",
        _ => "something else",
    })
}

#[test]
fn another_list_is_a_conflict_until_its_end_also_where_its_node_is_silent() {
    let mut client = Client::admitted();
    let other = [(0, "a"), (1, "b"), (2, "c"), (3, "d"), (4, "e")];
    let met = client.beat_after(SECOND, beside(answer(0), &other)).unwrap();
    assert_eq!(objection(&met, client.now), Some("other nodes"));
    client.objects_until_the_end_of_the_list(1, "other nodes");
}

#[test]
fn an_incarnation_is_disputed_until_the_end_of_the_list_that_has_another_in_its_place() {
    let mut client = Client::admitted();
    let other = [(7, "a"), (1, "b"), (2, "c")];
    client.now = client.now + SECOND;
    let met = client.beat([answer(0), beside(answer(1), &other)]);
    let of = |admissions: &[(usize, Admission)], number: usize| objection(&admissions[number].1, client.now);
    assert_eq!((of(&met, 0), of(&met, 1)), (Some("replaced"), None));
    client.objects_until_the_end_of_the_list(0, "replaced");
}

#[test]
fn a_dispute_ends_with_the_incarnation_that_it_is_about() {
    let mut client = Client::admitted();
    let other = [(7, "a"), (1, "b"), (2, "c")];
    client.now = client.now + SECOND;
    client.beat([answer(0), beside(answer(1), &other)]);
    // The node has the other incarnation now, and the other list is gone.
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
    assert_eq!(objection(&after[0].1, client.now), None);
}

#[test]
fn only_the_first_client_of_a_list_waits_for_nodes_that_do_not_answer() {
    let mut first = Client::new();
    let early = first.beat_after(SECOND, answer(0)).unwrap();
    assert_eq!(objection(&early, first.now), Some("unsettled"));
    let settled = first.beat_after(3 * SECOND, answer(0)).unwrap();
    assert_eq!(objection(&settled, first.now), None);
    let mut second = Client {
        set_records: first.set_records,
        ..Client::new()
    };
    let at_once = second.beat_after(SECOND, answer(0)).unwrap();
    assert_eq!(objection(&at_once, second.now), None);
}

#[test]
fn an_incarnation_that_cannot_be_reached_is_registered_only_while_its_votes_count() {
    let mut client = Client::admitted();
    for (pause, known) in [(PERIOD, 3), (SECOND, 1)] {
        client.now = client.now + pause;
        let beginning = client
            .membership
            .begin(client.now, [(0, incarnation(0))].into_iter());
        assert_eq!(beginning.view.known(), known);
    }
}

#[test]
fn a_new_incarnation_waits_until_all_have_heard_of_it_whose_votes_count() {
    let mut client = Client::admitted();
    let new = || HeartbeatAnswer {
        incarnation: incarnation(7),
        ..answer(0)
    };
    client.now = client.now + SECOND;
    let one_silent = client.beat([new(), answer(1)]);
    assert_eq!(objection(&one_silent[0].1, client.now), Some("unregistered"));
    // After more than a period, the silent node has no votes that count.
    client.now = client.now + PERIOD;
    let still_silent = client.beat([new(), answer(1)]);
    assert_eq!(objection(&still_silent[0].1, client.now), None);
}

#[test]
fn a_node_that_is_full_keeps_what_it_was_told_and_admits_nothing_new() {
    let full = || HeartbeatAnswer {
        registered: Registered {
            added: false,
            is_full: true,
            ..answer(0).registered
        },
        ..answer(0)
    };
    assert!(Client::new().beat_after(SECOND, full()).is_none());
    let mut client = Client::admitted();
    let admission = client.beat_after(SECOND, full()).unwrap();
    assert_eq!(objection(&admission, client.now), None);
}

#[test]
fn a_node_has_forgotten_if_it_knows_less_than_it_was_told() {
    let mut client = Client::new();
    let mut remembers = |number: usize, registered_at_millis, now_millis: i64| {
        let mut registered = answer(0).registered;
        (registered.registered_at_millis, registered.node.now) = (registered_at_millis, now_millis * 1_000);
        client
            .membership
            .remembers(0, incarnation(number), &registered, 10 * SECOND)
    };
    assert!(remembers(0, 0, 1_000));
    assert!(remembers(0, 1_000, 2_000));
    // Put back to before the last registration.
    assert!(!remembers(0, 1_000, 3_000));
    // The registration of 3 s has expired by then.
    assert!(remembers(0, 0, 13_000));
    // Nothing was registered on another incarnation.
    assert!(remembers(7, 0, 14_000));
}
