//! Which causes each reason has, plain and under each wrapper. Backoffs and failovers depend on this table.

use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::reason::Cause::*;
use super::reason::{self, Cause, SocketFailure, Stage};
use super::{Advice, Fault, Reason};
use crate::protocol::set::poll::Master;

const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), 7);
const REFUSED_AT: Cause = RefusedAt(ADDRESS);
const ALL: [Cause; 9] = [
    SlotMoving,
    Refused,
    REFUSED_AT,
    ConnectTimeout,
    TimeoutAfterAccept,
    Silence,
    SlowReply,
    HandshakeRefused,
    Credentials,
];

type Causes = &'static [Cause];
type Wrapper = fn(Fault) -> Fault;

fn causes(fault: &Fault) -> Vec<Cause> {
    ALL.into_iter().filter(|cause| fault.has_cause(*cause)).collect()
}

fn refused() -> Fault {
    Fault::disconnected(SocketFailure::Refused)
}

fn two_addresses(first: SocketFailure, second: SocketFailure) -> Fault {
    let failures = vec![(ADDRESS, first), (([110, 0, 0, 1], 7).into(), second)];
    Fault::disconnected(reason::of_addresses(failures))
}

fn poll(faults: &[Fault], advice: &[Advice]) -> Fault {
    let failures = Vec::from_iter(["a:1", "b:1"].map(String::from).into_iter().zip(faults));
    reason::of_poll(vec!["no master".into()], &failures, advice)
}

fn plain_faults() -> Vec<(Fault, Causes)> {
    let unroutable = || SocketFailure::Unroutable("no route".into());
    let other = || SocketFailure::Other("reset".into());
    vec![
        (Fault::not_connected_yet(), &[]),
        (Fault::server_changed(), &[]),
        (Fault::slot_moving(), &[SlotMoving]),
        (refused(), &[Refused]),
        (
            two_addresses(SocketFailure::Refused, SocketFailure::Refused),
            &[Refused, REFUSED_AT],
        ),
        (
            two_addresses(SocketFailure::Refused, unroutable()),
            &[Refused, REFUSED_AT],
        ),
        (two_addresses(unroutable(), SocketFailure::Refused), &[Refused]),
        (two_addresses(SocketFailure::Refused, other()), &[REFUSED_AT]),
        (two_addresses(other(), SocketFailure::Refused), &[]),
        (two_addresses(unroutable(), unroutable()), &[]),
        (Fault::timed_out(Stage::Discovery), &[ConnectTimeout]),
        (Fault::timed_out(Stage::Resolving), &[ConnectTimeout]),
        (Fault::timed_out(Stage::Credentials), &[ConnectTimeout]),
        (Fault::timed_out(Stage::Connecting), &[ConnectTimeout]),
        (
            Fault::timed_out(Stage::Tls),
            &[ConnectTimeout, TimeoutAfterAccept],
        ),
        (
            Fault::timed_out(Stage::ConnectingOrTls),
            &[ConnectTimeout, TimeoutAfterAccept],
        ),
        (
            Fault::timed_out(Stage::ConnectingOrReply),
            &[ConnectTimeout, TimeoutAfterAccept, SlowReply],
        ),
        (
            Fault::timed_out(Stage::Reply),
            &[ConnectTimeout, TimeoutAfterAccept, SlowReply],
        ),
        (
            poll(&[Fault::not_connected_yet(), Fault::silence()], &[]),
            &[SlowReply],
        ),
        (
            poll(&[Fault::silence(), Fault::not_connected_yet()], &[]),
            &[SlowReply],
        ),
        (Fault::silence(), &[Silence, SlowReply]),
        (
            Fault::disconnected(Reason::caused_by([Credentials], "sealed")),
            &[Credentials],
        ),
        (
            Fault::handshake_refused("(alert)").into_disconnected(),
            &[HandshakeRefused],
        ),
    ]
}

/// Returns each wrapper, with the causes that it drops.
fn wrappers() -> Vec<(Wrapper, Causes)> {
    const EXCLUSIVE: Causes = &[SlotMoving, Refused, TimeoutAfterAccept, Silence];
    fn announced() -> Master {
        Master {
            announced_by: Some("s:1".into()),
            ..Master::at("m", 1)
        }
    }
    vec![
        (|fault| fault, &[]),
        (Fault::into_disconnected, &[]),
        (|fault| fault.at_mapping(None), &[]),
        (
            |fault| fault.at_mapping(Some("a:1 is mapped to b:1")),
            &[SlotMoving],
        ),
        (|fault| fault.at_server("a:1"), &[SlotMoving]),
        (|fault| poll(&[fault], &[]), &[SlotMoving]),
        (|fault| poll(&[fault, refused()], &[]), &[SlotMoving]),
        (|fault| poll(&[refused(), fault], &[]), &[SlotMoving]),
        (|fault| poll(&[fault], &[Advice::ResetSentinels]), EXCLUSIVE),
        (|fault| fault.confined_to_master(&Master::at("m", 1)), EXCLUSIVE),
        (|fault| fault.confined_to_master(&announced()), EXCLUSIVE),
        (Fault::during_plain_text_login, EXCLUSIVE),
        (Fault::while_forgetting_peers, EXCLUSIVE),
    ]
}

#[test]
fn each_wrapper_keeps_all_causes_but_those_listed_for_it() {
    for (fault, plain) in plain_faults() {
        for (inner, dropped_by_inner) in wrappers() {
            for (outer, dropped_by_outer) in wrappers() {
                let wrapped = outer(inner(fault.clone()));
                let mut expected = plain.to_vec();
                expected
                    .retain(|cause| !dropped_by_inner.contains(cause) && !dropped_by_outer.contains(cause));
                assert_eq!(causes(&wrapped), expected, "{wrapped}");
            }
        }
    }
}

#[test]
fn among_the_other_faults_only_a_timeout_has_a_cause() {
    let after = Duration::from_secs(1);
    assert_eq!(causes(&Fault::Timeout { after }), [SlowReply]);
    for (fault, _) in plain_faults() {
        assert_eq!(causes(&Fault::connection_lost(fault.to_string())), []);
        assert_eq!(causes(&Fault::protocol(fault.to_string())), []);
    }
}

#[test]
fn the_words_of_a_reason_give_it_no_cause() {
    for (fault, _) in plain_faults() {
        assert_eq!(causes(&Fault::disconnected(fault.to_string())), []);
    }
}

#[test]
fn a_list_gives_each_advice_once_at_its_end() {
    let unreachable = |host| refused().confined_to_master(&Master::at(host, 1));
    let advice = [Advice::MakeReachable, Advice::ResetSentinels];
    assert_eq!(
        poll(&[unreachable("m"), unreachable("n")], &advice).to_string(),
        format!(
            "not connected: no master; a:1: not connected: its master m:1: Connection refused; \
             b:1: not connected: its master n:1: Connection refused. What to do: {}. {}",
            advice[0], advice[1]
        )
    );
}
