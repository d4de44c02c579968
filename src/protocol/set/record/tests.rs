use super::*;

const HOUR: i64 = 3_600_000_000;

/// Incarnation 1, whose record was made at hour 1. It is hour 2.
fn node() -> Sighting {
    Sighting {
        record: format!("1 {:032} {HOUR:016} {:016} + run -", 1, 0)
            .parse()
            .unwrap(),
        set_record: None,
        now: 2 * HOUR,
        may_evict: false,
        evictions: Some(0),
    }
}

/// Sends a heartbeat an hour later. `list` has a letter for each address; the node is the first. Returns the hour at which it joined.
fn visit(node: &mut Sighting, list: &str, change: impl FnOnce(&mut Visitor<'_>)) -> i64 {
    let (addresses, is_agreed) = list.strip_suffix('!').map_or((list, false), |list| (list, true));
    let member = |(id, address): (u128, char)| (Some(id.into()), address.to_string().into());
    let mut view = View::new((1..).zip(addresses.chars()).map(member));
    view.is_agreed = is_agreed;
    let mut visitor = Visitor {
        view: &view,
        address: &list[..1],
        takes_locks: true,
        is_named: false,
        set_is_in_use: false,
        guard: Duration::from_secs(35),
    };
    change(&mut visitor);
    node.now += HOUR;
    let (new, guard) = node.judge(visitor);
    node.set_record = Some(new.to_string().parse().unwrap());
    guard.joined / HOUR
}

fn client(_: &mut Visitor<'_>) {}

fn observer(visitor: &mut Visitor<'_>) {
    visitor.takes_locks = false;
}

#[test]
fn the_first_list_needs_no_guard_and_each_other_one_needs_it_once() {
    let node = &mut node();
    assert_eq!(visit(node, "a", observer), 0);
    assert_eq!(visit(node, "abc", client), 0);
    assert_eq!(visit(node, "abcde", client), 5);
    assert_eq!(visit(node, "xyz", client), 0, "another spelling");
    assert_eq!(visit(node, "abcde", client), 5);
    assert_eq!(visit(node, "abc", client), 0);
}

#[test]
fn a_server_that_was_checked_by_itself_is_new_to_a_list() {
    let mut checked = Sighting { now: 0, ..node() };
    visit(&mut checked, "x", observer);
    assert_eq!(visit(&mut checked, "a", client), 2);
    let beside_others = |visitor: &mut Visitor<'_>| visitor.set_is_in_use = true;
    assert_eq!(visit(&mut node(), "abc", beside_others), 3);
}

#[test]
fn a_member_stays_one_through_changes() {
    let named = |visitor: &mut Visitor<'_>| visitor.is_named = true;
    let node = &mut node();
    visit(node, "x", client);
    assert_eq!(visit(node, "abc", client), 4);
    assert_eq!(visit(node, "abcd!", named), 4);
    assert_eq!(visit(node, "abd!", client), 4);
    assert_eq!(visit(node, "yz!", named), 0, "added by a change");
    assert_eq!(visit(node, "xz!", client), 8, "in use by another list");
}

#[test]
fn observers_push_no_list_of_clients_out() {
    let node = &mut node();
    visit(node, "abc", client);
    for other in 'd'..='z' {
        visit(node, &format!("a{other}"), observer);
    }
    assert_eq!(node.lists().len(), MOST_LISTS);
    assert_eq!(visit(node, "abc", client), 0);
}

#[test]
fn each_change_of_the_count_is_an_eviction() {
    let mut node = Sighting {
        may_evict: true,
        ..node()
    };
    // The last one is a reset of the count.
    for (evictions, hour) in [(0, 0), (5, 4), (5, 4), (6, 6), (0, 7), (0, 7)] {
        node.evictions = Some(evictions);
        visit(&mut node, "a", client);
        assert_eq!(node.counted().evicted / HOUR, hour, "{evictions}");
    }
    node.now = HOUR;
    assert_eq!(node.counted().evicted, HOUR, "the clock was put back");
}

#[test]
fn another_incarnation_keeps_only_the_window() {
    let mut node = node();
    visit(&mut node, "abc", client);
    let stored = node.set_record.as_mut().unwrap();
    (stored.incarnation, stored.window) = (9.into(), Some(FOUNDING.into()));
    assert_eq!(
        (node.counted().window, node.counted().lists),
        (Some(FOUNDING.into()), Vec::new())
    );
}

#[test]
fn damaged_records_are_not_read() {
    let mut node = node();
    visit(&mut node, "abc", client);
    let good = node.counted().to_string();
    for damaged in [
        "",
        "1",
        &good.replacen('1', "2", 1),
        &format!("{good}\n"),
        &good.replace('@', ""),
    ] {
        assert!(damaged.parse::<SetRecord>().is_err(), "{damaged:?}");
    }
}

#[test]
fn any_number_of_spellings_needs_no_guard_and_leaves_room_for_a_new_list() {
    let node = &mut node();
    visit(node, "abc", client);
    for other in 'd'..='z' {
        assert_eq!(visit(node, &format!("a{other}c"), client), 0);
    }
    let joined = visit(node, "ab", client);
    assert!(joined > 0);
    assert_eq!(visit(node, "xyz", client), 0);
    assert_eq!(
        (visit(node, "ab", client), visit(node, "abc", client)),
        (joined, 0)
    );
}

#[test]
fn a_use_counts_only_if_the_guard_began_after_it() {
    fn was_used(node: &Sighting, list: &str) -> bool {
        let view = View::new(list.chars().map(|address| (None, address.to_string().into())));
        node.counted().was_used_before_guard(&node.record, &view)
    }
    let mut node = node();
    visit(&mut node, "abc", client);
    assert!(!was_used(&node, "abc"));

    visit(&mut node, "abcde", observer);
    assert!(was_used(&node, "abcde"));
    assert!(!was_used(&node, "abc"));

    node.evictions = Some(1);
    assert!(was_used(&node, "abc"));
}
