//! Each test breaks one fact of a healthy node set, and expects exactly the matching finding.

use std::time::Duration;

use super::*;
use crate::node::{Fault, Unfit};
use crate::protocol::set::incarnation::IncarnationId;
use crate::redis::connection::probe::finding::Severity;
use crate::redis::connection::probe::info::Info;

const INFO: &str = "redis_version:7.4.0\nrun_id:a\naof_enabled:1\naof_last_write_status:ok\n\
    aof_last_bgrewrite_status:ok\nrdb_last_bgsave_status:ok\naof_delayed_fsync:0\nmaxmemory:0\nused_memory:1000\n\
    maxmemory_policy:noeviction\nconnected_clients:1\nmaxclients:10000\nconnected_slaves:0";

fn server() -> ServerFacts {
    ServerFacts {
        info: Some(Info::read(INFO)),
        fsync: vec![("appendfsync".into(), "always".into())],
        round_trip: Duration::from_millis(1),
        clock: Some(ClockOffset {
            ahead: 0,
            uncertainty: 500,
        }),
        delays: Some(Vec::new()),
        sentinels: Some(0),
        ..ServerFacts::default()
    }
}

/// Returns three healthy nodes, each on its own host.
fn set() -> SetFacts {
    let node = |number: u128| NodeFacts {
        was_used: false,
        name: format!("n{number}").into(),
        is_group: false,
        is_slot: false,
        acknowledged_by: 0,
        down: None,
        left_out: None,
        write: Ok(Duration::from_millis(2)),
        lock_fault: None,
        server: Ok(ServerFacts {
            host: Some(format!("h{number}").into()),
            incarnation: Some(IncarnationId::from(number)),
            ..server()
        }),
    };
    SetFacts {
        nodes: (0..3).map(node).collect(),
        partitions: 1,
        metadata_slots: Vec::new(),
        peers: PeerFacts::default(),
        lease_ttl: Duration::from_secs(30),
        longest_lease_ttl: Duration::from_secs(30),
        has_restart_guard: true,
        prefix: "p:".into(),
        lists: ListsInUse::default(),
        missing_marks: Vec::new(),
        without_expiry: LocksWithoutExpiry::default(),
    }
}

/// Returns the findings as "NODE CODE".
fn found(facts: &SetFacts) -> Vec<String> {
    let words = |finding: &Finding| format!("{} {}", finding.node.as_deref().unwrap_or("all"), finding.code);
    judge(facts).iter().map(words).collect()
}

fn with_node(change: impl FnOnce(&mut NodeFacts)) -> SetFacts {
    let mut facts = set();
    change(&mut facts.nodes[1]);
    facts
}

fn with_server(change: impl FnOnce(&mut ServerFacts)) -> SetFacts {
    with_node(|node| {
        if let Ok(server) = &mut node.server {
            change(server);
        }
    })
}

/// Replaces fields of the server's INFO.
fn with_info(fields: &str) -> SetFacts {
    with_server(|server| server.info = Some(Info::read(&format!("{INFO}\n{fields}"))))
}

#[test]
fn healthy_set_has_no_findings() {
    assert_eq!(found(&set()), [""; 0]);
}

#[test]
fn reports_info_problems() {
    for (fields, code) in [
        ("aof_last_write_status:err", "n1 aof_write_failed"),
        ("aof_last_bgrewrite_status:err", "n1 aof_rewrite_failed"),
        ("rdb_last_bgsave_status:err", "n1 snapshot_failed"),
        ("aof_delayed_fsync:3", "n1 slow_disk"),
        ("maxmemory:1111", "n1 memory_nearly_full"),
        ("connected_clients:9000", "n1 connections_nearly_full"),
        ("connected_slaves:1", "n1 replicas_connected"),
        ("aof_enabled:0", "n1 appendonly_off"),
        ("maxmemory_policy:allkeys-lru", "n1 eviction"),
    ] {
        assert_eq!(found(&with_info(fields)), [code], "{fields}");
    }
    for fields in ["maxmemory:1112", "connected_clients:8999", "maxclients:0"] {
        assert_eq!(found(&with_info(fields)), [""; 0], "{fields}");
    }
}

#[test]
fn latency_is_compared_with_timeout() {
    let answers_in = |millis| with_server(|server| server.round_trip = Duration::from_millis(millis));
    let writes_in = |millis| with_node(|node| node.write = Ok(Duration::from_millis(millis)));
    let delayed_by =
        |event: &str, millis| with_server(|server| server.delays = Some(vec![(event.to_owned(), millis)]));
    for (facts, expected) in [
        (answers_in(300), None),
        (answers_in(301), Some(("slow_answers", Severity::Warning))),
        (answers_in(3_000), Some(("slow_answers", Severity::Error))),
        (writes_in(1_000), None),
        (writes_in(1_001), Some(("slow_write", Severity::Warning))),
        (delayed_by("aof-fsync-always", 1_000), None),
        (
            delayed_by("aof-fsync-always", 1_001),
            Some(("slow_disk", Severity::Warning)),
        ),
        (delayed_by("command", 1_001), None),
    ] {
        let findings = judge(&facts);
        let reported = findings.iter().map(|finding| (finding.code, finding.severity));
        assert_eq!(reported.collect::<Vec<_>>(), Vec::from_iter(expected));
    }
}

#[test]
fn reports_skipped_checks() {
    for (facts, expected) in [
        (
            with_server(|server| server.delays = None),
            &["n1 not_checked"][..],
        ),
        (with_server(|server| server.sentinels = None), &["n1 not_checked"]),
        (with_server(|server| server.info = None), &["n1 not_checked"]),
        (
            with_node(|node| node.server = Err(Fault::Busy)),
            &["n1 not_checked"],
        ),
        (
            with_node(|node| {
                node.down = Some(Fault::Busy);
                node.server = Err(Fault::Busy);
            }),
            &["n1 busy"],
        ),
    ] {
        assert_eq!(found(&facts), expected);
    }
    let mut facts = set();
    facts.without_expiry.is_partial = true;
    facts.without_expiry.faults.push(("n2".into(), Fault::Loading));
    assert_eq!(found(&facts), ["n2 not_checked", "all not_checked"]);
    // A fault that fails both the test write and another check is reported only once.
    facts.without_expiry = LocksWithoutExpiry::default();
    facts.nodes[2].write = Err(Fault::CannotPersist);
    facts.lists.faults.push(("n2".into(), Fault::CannotPersist));
    assert_eq!(found(&facts), ["n2 cannot_persist"]);
}

#[test]
fn faults_are_reported_once() {
    let forbidden = || Fault::lacking("");
    let of_announcing = MissingRight {
        name: "+publish".into(),
        purpose: Purpose::Announcing,
    };
    // A missing `+publish` does not explain a rejected write, so both are reported.
    let facts = with_node(|node| {
        node.write = Err(forbidden());
        node.server = Ok(ServerFacts {
            host: Some("h1".into()),
            missing_rights: vec![of_announcing],
            ..server()
        });
    });
    assert_eq!(found(&facts), ["n1 no_permission", "n1 cannot_publish"]);
    let lack = MissingRight {
        name: "+set".into(),
        purpose: Purpose::Locks,
    };
    for (facts, expected) in [
        (
            with_node(|node| node.write = Err(forbidden())),
            "n1 no_permission",
        ),
        (
            with_node(|node| {
                node.write = Err(forbidden());
                node.server = Ok(ServerFacts {
                    host: Some("h1".into()),
                    missing_rights: vec![lack],
                    ..server()
                });
            }),
            "n1 missing_rights",
        ),
        (
            with_node(|node| {
                let info = Info::read(&format!("{INFO}\nrdb_last_bgsave_status:err"));
                node.write = Err(Fault::CannotPersist);
                node.server = Ok(ServerFacts {
                    host: Some("h1".into()),
                    info: Some(info),
                    ..server()
                });
            }),
            "n1 cannot_persist",
        ),
        (
            with_node(|node| {
                node.left_out = Some(Fault::Restarted {
                    ago: Duration::ZERO,
                    remaining: Duration::ZERO,
                });
            }),
            "n1 restart_guard",
        ),
    ] {
        assert_eq!(found(&facts), [expected]);
    }
}

#[test]
fn clock_check_allows_for_uncertainty() {
    let ahead =
        |ahead, uncertainty| with_server(|server| server.clock = Some(ClockOffset { ahead, uncertainty }));
    for (facts, expected) in [
        (ahead(1_001_000, 499), &["n1 clock_off"][..]),
        (ahead(-2_000_000, 1_000), &["n1 clock_off"]),
        (ahead(900_000, 1_000), &[]),
        (ahead(900_000, 200_000), &["n1 not_checked"]),
        (with_server(|server| server.clock = None), &[]),
    ] {
        let clock = facts.nodes[0].server.as_ref().map(|server| server.clock);
        assert_eq!(found(&facts), expected, "{clock:?}");
    }
}

#[test]
fn reports_set_problems() {
    let mut facts = set();
    facts.nodes.truncate(2);
    assert_eq!(found(&facts), ["all too_few_nodes"]);
    facts = set();
    facts.nodes.extend(set().nodes.pop());
    assert_eq!(found(&facts), ["all even_number", "all same_host"]);
    facts = with_server(|server| server.incarnation = Some(IncarnationId::from(0)));
    assert_eq!(
        found(&facts),
        [""; 0],
        "the same process: reported when it connects"
    );
    facts = with_server(|server| {
        server.incarnation = Some(IncarnationId::from(0));
        server.info = Some(Info::read(&format!("{INFO}\nrun_id:b")));
    });
    assert_eq!(found(&facts), ["n1 copied_data"]);
    facts = with_server(|server| {
        server.several_servers = Some(Unfit::SeveralServers {
            masters: 2,
            replicas: 0,
        })
    });
    assert_eq!(found(&facts), ["n1 several_servers"]);
    facts = set();
    facts.without_expiry.locks = vec!["a".into(), "b".into(), "c".into(), "d".into()];
    assert!(judge(&facts)[0].seen.contains("4 keys") && judge(&facts)[0].seen.ends_with("a, b, c, ..."));
}

/// A server with one of these faults may be cut off from a part of its deployment that still grants locks. Advice to
/// promote or reconfigure it must state when that is safe.
#[test]
fn risky_advice_states_condition() {
    let risky_steps = [
        "REPLICAOF",
        "Promote",
        "to 0",
        "write 0",
        "assign",
        "give the slot",
        "--cluster fix",
        "take over",
        "redis:// ",
    ];
    for fault in [
        Fault::ReadOnly,
        Fault::MasterDown,
        Fault::NoReplicas,
        Fault::HomeSlots { reason: "".into() },
        Fault::Unfit(Unfit::Replica),
        Fault::Unfit(Unfit::NoSentinel),
        Fault::Unfit(Unfit::NoCluster),
        Fault::Unfit(Unfit::UncoveredSlot),
    ] {
        let finding = faults::finding(&fault, false, "p:");
        for text in [finding.seen, finding.advice] {
            let is_risky = risky_steps.iter().any(|step| text.contains(step));
            assert!(!is_risky || text.to_lowercase().contains("only "), "{text}");
        }
    }
}

#[test]
fn reports_disabled_restart_guard() {
    let facts = SetFacts {
        has_restart_guard: false,
        ..set()
    };
    assert_eq!(found(&facts), ["all restart_guard_off"]);
}

#[test]
fn init_is_advised_only_if_new() {
    let remaining = Duration::from_secs(35);
    let restarted = Fault::Restarted {
        ago: Duration::ZERO,
        remaining,
    };
    for (fault, may_be_new) in [(restarted, true), (Fault::Replaced { remaining }, false)] {
        let advice = faults::finding(&fault, false, "p:").advice;
        assert_eq!(advice.contains("quorlock init"), may_be_new, "{advice}");
        assert!(
            faults::finding(&fault, true, "p:")
                .advice
                .starts_with("Wait: earlier locks")
        );
        assert_eq!(advice.contains("?restart_guard=off"), may_be_new, "{advice}");
    }
}

#[test]
fn forcing_the_window_is_advised_only_above_five_minutes() {
    let advice = |seconds| {
        let remaining = Duration::from_secs(seconds);
        faults::finding(&Fault::Replaced { remaining }, true, "p:").advice
    };
    assert_eq!(advice(300), "Wait: earlier locks may still be held");
    assert!(advice(301).contains("quorlock window --force"));
}

/// `docs/reference/tool/doctor.md` must list every code. The codes are collected from the source text.
#[test]
fn every_code_is_documented() {
    let sources = [
        include_str!("deployment.rs"),
        include_str!("marks.rs"),
        include_str!("node.rs"),
        include_str!("rights.rs"),
        include_str!("set.rs"),
        include_str!("../../redis/connection/probe/settings.rs"),
        include_str!("../../redis/connection/probe/finding.rs"),
    ];
    let mut codes: Vec<&str> = Vec::new();
    for source in sources {
        for call in ["Finding::error(", "Finding::warning(", "partial("] {
            let first = source.split(call).skip(1).map(str::trim_start);
            codes.extend(first.filter_map(|rest| rest.strip_prefix('"')?.split('"').next()));
        }
    }
    codes.extend(
        include_str!("faults.rs")
            .split("Unfit::")
            .filter_map(|rest| rest.split_once("=> \"")?.1.split_once("\",\n"))
            .map(|(code, _)| code)
            .filter(|code| !code.contains(' ')),
    );
    codes.extend([
        "not_checked",
        "out_of_memory",
        "no_replicas",
        "cannot_persist",
        "restart_guard",
    ]);
    assert!(codes.len() > 35, "{codes:?}");
    let document = include_str!("../../../docs/reference/tool/doctor.md");
    let missing: Vec<_> = codes
        .into_iter()
        .filter(|code| !document.contains(&format!("`{code}`")))
        .collect();
    assert!(
        missing.is_empty(),
        "docs/reference/tool/doctor.md lacks {missing:?}"
    );
}

#[test]
fn unlogged_faults_do_not_point_to_the_log() {
    let reply = |text: &str| Fault::Server { message: text.into() };
    for (fault, words) in [
        (reply("DENIED Redis is running in protected mode"), "requirepass"),
        (reply("ERR max number of clients reached"), "maxclients"),
        (
            reply("ERR AUTH <password> called without any password configured"),
            "remove the password",
        ),
        (reply("ERR DB index is out of range"), "`databases`"),
        (reply("ERR something else"), "redis-cli"),
        (Fault::protocol("HTTP/1.1"), "port"),
        (Fault::Unregistered, "repeat the check"),
    ] {
        let advice = faults::finding(&fault, false, "p:").advice;
        assert!(advice.contains(words) && !advice.contains("log"), "{advice}");
    }
}

#[test]
fn a_rejection_has_advice_and_an_outage_has_none() {
    let needs = crate::node::Permission::Database;
    assert_eq!(
        rejection_advice(&Fault::NoPermission { needs }),
        Some(faults::DATABASE_ADVICE)
    );
    let alert = Fault::handshake_refused("(alert)").into_disconnected();
    assert!(rejection_advice(&alert).is_some_and(|advice| advice.contains("--tls-cert")));
    assert_eq!(rejection_advice(&Fault::silence()), None);
}

#[test]
fn roaring_bitmaps_are_named_instead_of_the_failed_lock() {
    let enabled = with_server(|server| server.roaring_bitmaps = Some(RoaringBitmaps::Enabled));
    assert_eq!(found(&enabled), ["n1 roaring_bitmaps"]);

    let key = "p:#counters:1#views";
    let mut converted = with_server(|server| {
        server.roaring_bitmaps = Some(RoaringBitmaps::TableConverted { key: key.into() });
    });
    converted.nodes[1].lock_fault = Some(Fault::UnknownFormat { key: key.into() });
    assert_eq!(found(&converted), ["n1 roaring_bitmaps"]);
    assert!(judge(&converted)[0].advice.contains("bitmap-default-roaring no"));
}

#[test]
fn the_promise_agrees_with_the_findings() {
    let promise = |facts: SetFacts| deployment(&facts, &judge(&facts)).unwrap().promise;
    assert!(promise(set()).ends_with("locks go on while a minority of the nodes fails."));
    assert!(!promise(with_server(|server| server.host = Some("h0".into()))).contains("minority"));
    let mut two = set();
    two.nodes.pop();
    assert!(promise(two).contains("no locks while any of them is down"));
    let mut unguarded = set();
    unguarded.has_restart_guard = false;
    assert!(promise(unguarded).contains("two holders"));
}

#[test]
fn no_finding_refers_to_the_doctor() {
    use crate::node::Permission::{Channels, Keys, Unnamed};

    for (needs, advice) in [(Keys, "~p:*"), (Channels, "&p:*"), (Unnamed, "ACL LOG")] {
        let denial = Fault::NoPermission { needs };
        let mut facts = set();
        facts.nodes[0].down = Some(denial.clone());
        facts.nodes[1].lock_fault = Some(denial.clone());
        facts.nodes[2].server = Err(denial);
        let findings = judge(&facts);
        assert!(
            !format!("{findings:?}").contains("quorlock doctor"),
            "{findings:?}"
        );
        let cures = findings.iter().filter(|finding| finding.advice.contains(advice));
        assert_eq!(cures.count(), 2, "{findings:?}");
    }
}
