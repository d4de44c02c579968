use super::*;

const HOUR: i64 = 3_600_000_000;

/// Returns a node with incarnation 1, created at hour 1. Its clock shows hour 2.
fn node() -> NodeReading {
    NodeReading {
        record: format!("1 {:032} {HOUR:016} {:016} + run -", 1, 0)
            .parse()
            .unwrap(),
        set_record: None,
        now: 2 * HOUR,
        may_evict: false,
        evictions: Some(0),
    }
}

/// Advances the clock by an hour and sends a heartbeat. Returns the hour at which the node joined the client's node
/// list.
///
/// `list` has one letter for each address, starting with this node's. A trailing `!` marks a list that was decided by a
/// change of the node set.
fn visit(node: &mut NodeReading, list: &str, change: impl FnOnce(&mut HeartbeatSender<'_>)) -> i64 {
    let (addresses, is_agreed) = list.strip_suffix('!').map_or((list, false), |list| (list, true));
    let member = |(id, address): (u128, char)| (Some(id.into()), address.to_string().into());
    let mut view = View::new((1..).zip(addresses.chars()).map(member));
    view.is_agreed = is_agreed;
    let mut visitor = HeartbeatSender {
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

fn client(_: &mut HeartbeatSender<'_>) {}

fn observer(visitor: &mut HeartbeatSender<'_>) {
    visitor.takes_locks = false;
}

#[test]
fn each_list_after_the_first_is_guarded_once() {
    let node = &mut node();
    assert_eq!(visit(node, "a", observer), 0);
    assert_eq!(visit(node, "abc", client), 0);
    assert_eq!(visit(node, "abcde", client), 5);
    assert_eq!(visit(node, "xyz", client), 0, "the same nodes at other addresses");
    assert_eq!(visit(node, "abcde", client), 5);
    assert_eq!(visit(node, "abc", client), 0);
}

#[test]
fn inspected_server_is_new_to_a_list() {
    let mut checked = NodeReading { now: 0, ..node() };
    visit(&mut checked, "x", observer);
    assert_eq!(visit(&mut checked, "a", client), 2);
    let beside_others = |visitor: &mut HeartbeatSender<'_>| visitor.set_is_in_use = true;
    assert_eq!(visit(&mut node(), "abc", beside_others), 3);
}

#[test]
fn join_time_survives_set_changes() {
    let named = |visitor: &mut HeartbeatSender<'_>| visitor.is_named = true;
    let node = &mut node();
    visit(node, "x", client);
    assert_eq!(visit(node, "abc", client), 4);
    assert_eq!(visit(node, "abcd!", named), 4);
    assert_eq!(visit(node, "abd!", client), 4);
    assert_eq!(visit(node, "yz!", named), 0, "added by a change");
    assert_eq!(visit(node, "xz!", client), 8, "in use by another list");
}

#[test]
fn observers_do_not_evict_used_lists() {
    let node = &mut node();
    visit(node, "abc", client);
    for other in 'd'..='z' {
        visit(node, &format!("a{other}"), observer);
    }
    assert_eq!(node.lists().len(), MAX_LISTS);
    assert_eq!(visit(node, "abc", client), 0);
}

#[test]
fn any_count_change_is_an_eviction() {
    let mut node = NodeReading {
        may_evict: true,
        ..node()
    };
    // The drop to 0 is a `CONFIG RESETSTAT`, which may hide evictions and so counts as one.
    for (evictions, hour) in [(0, 0), (5, 4), (5, 4), (6, 6), (0, 7), (0, 7)] {
        node.evictions = Some(evictions);
        visit(&mut node, "a", client);
        assert_eq!(node.updated_record().evicted / HOUR, hour, "{evictions}");
    }
    node.now = HOUR;
    assert_eq!(node.updated_record().evicted, HOUR, "the clock jumped backward");
}

#[test]
fn new_incarnation_keeps_only_window() {
    let mut node = node();
    visit(&mut node, "abc", client);
    let stored = node.set_record.as_mut().unwrap();
    stored.incarnation = 9.into();
    stored.window = Some(FOUNDING_PERIOD.into());
    assert_eq!(
        (node.updated_record().window, node.updated_record().lists),
        (Some(FOUNDING_PERIOD.into()), Vec::new())
    );
}

#[test]
fn corrupt_records_are_rejected() {
    let mut node = node();
    visit(&mut node, "abc", client);
    let good = node.updated_record().to_string();
    for damaged in [
        "",
        "1",
        &good.replacen('1', "2", 1),
        &format!("{good}\n"),
        &good.replace('@', ""),
    ] {
        assert!(damaged.parse::<MembershipRecord>().is_err(), "{damaged:?}");
    }
}

#[test]
fn address_aliases_need_no_guard() {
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
fn only_use_before_guard_counts() {
    fn was_used(node: &NodeReading, list: &str) -> bool {
        let view = View::new(list.chars().map(|address| (None, address.to_string().into())));
        node.updated_record().was_used_before_guard(&node.record, &view)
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
