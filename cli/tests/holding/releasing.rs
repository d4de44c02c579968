//! Releases in an outage or beside a stopped node, and what `-q` may not hide.

use quorlock::testbed::{Proxy, Testbed};
use rustix::process::Signal;

use crate::support::{Running, ends, free, keep_default_connect_timeout, spread, with};
use crate::{behind_proxies, one_node, testbed};

/// The commands that hold a lock. Each prints a line once it has the lock, and releases the lock at the end of its input.
const HOLDERS: [&[&str]; 3] = [
    &["run", "job", "--", "sh", "-c", "echo held; cat"],
    &["lead", "job", "--", "sh", "-c", "echo held; cat"],
    &["hold", "job"],
];

async fn start(testbed: &Testbed, option: &str, holder: &[&str]) -> Running {
    let mut running = Running::start(with(&testbed.urls(), &[&[option], holder].concat()));
    running.line().await;
    // The tests take nodes away, so the lock must not depend on a bare quorum.
    spread(testbed, "job").await;
    running
}

fn all_proxies(testbed: &Testbed, order: fn(&Proxy)) {
    for node in testbed.nodes() {
        order(node.proxy().unwrap());
    }
}

/// Returns a holder whose first release has failed.
async fn releasing_in_outage(testbed: &Testbed, holder: &[&str]) -> Running {
    let mut running = start(testbed, "--json", holder).await;
    all_proxies(testbed, Proxy::cut);
    running.close_input();
    while !running.said().await.contains("trying for up to") {}
    running
}

#[tokio::test]
async fn release_succeeds_once_a_quorum_is_back() {
    for holder in HOLDERS {
        let testbed = behind_proxies(3).await;
        let mut running = releasing_in_outage(&testbed, holder).await;
        for node in &testbed.nodes()[..2] {
            node.proxy().unwrap().heal();
        }
        assert_eq!(running.event("released").await["outcome"], "released");
        assert_eq!(running.end().await.0, Some(0));
        ends(&testbed.urls(), "run --no-wait job -- true", 0).await;
    }
}

#[tokio::test]
async fn release_within_a_minimum_hold_succeeds_once_the_nodes_are_back() {
    let testbed = behind_proxies(1).await;
    let holder = [&["run", "--min-hold=25s"], &HOLDERS[0][1..]].concat();
    let mut running = releasing_in_outage(&testbed, &holder).await;
    all_proxies(&testbed, Proxy::heal);
    assert_eq!(running.event("released").await["outcome"], "released");
}

#[tokio::test]
async fn signal_ends_the_retries_of_a_release() {
    for (signal, code) in [(Signal::TERM, 0), (Signal::INT, 130)] {
        let testbed = behind_proxies(1).await;
        let mut running = releasing_in_outage(&testbed, HOLDERS[0]).await;
        running.signal(signal);
        // Without the signal, the release would succeed now.
        all_proxies(&testbed, Proxy::heal);
        assert_eq!(running.event("released").await["outcome"], "uncertain");
        assert_eq!(running.end().await.0, Some(code));
    }
}

#[tokio::test]
async fn quiet_reports_a_lock_that_stays_blocked() {
    let check = async |holder: &[&str]| {
        let testbed = behind_proxies(1).await;
        let mut running = start(
            &testbed,
            "-q",
            &[&holder[..1], &["--ttl=9s"], &holder[1..]].concat(),
        )
        .await;
        all_proxies(&testbed, Proxy::cut);
        running.close_input();
        let (code, said) = running.end().await;
        assert!(
            code == Some(0) && said.contains("may stay blocked"),
            "{holder:?}: {said}"
        );
    };
    futures_util::future::join_all(HOLDERS.map(check)).await;
}

#[tokio::test]
async fn release_of_a_handle_waits_for_the_nodes() {
    keep_default_connect_timeout();
    let testbed = behind_proxies(1).await;
    let handle = ends(&testbed.urls(), "acquire job", 0).await;
    all_proxies(&testbed, Proxy::cut);
    let mut running = Running::start(with(&testbed.urls(), &["release", handle.trim()]));
    while !running.said().await.contains("still waiting") {}
    all_proxies(&testbed, Proxy::heal);
    assert_eq!(running.end().await.0, Some(0));
    free(&testbed).await;
}

#[tokio::test]
async fn release_that_reaches_no_node_says_that_the_lock_stays_blocked() {
    let testbed = behind_proxies(1).await;
    let handle = ends(&testbed.urls(), "acquire job", 0).await;
    all_proxies(&testbed, Proxy::cut);
    let release = format!("release -q --connect-timeout=200ms {}", handle.trim());
    let said = ends(&testbed.urls(), &release, 69).await;
    assert!(said.contains("job may stay blocked"), "{said}");
}

#[tokio::test]
async fn stopped_node_gets_only_a_short_time_after_a_release() {
    const GIVEN_UP: &str = "did not confirm the deletion of the lock's key within 300ms";
    for holder in HOLDERS {
        let testbed = testbed().await;
        let mut running = start(&testbed, "-vv", holder).await;
        testbed.nodes()[2].stop().unwrap();
        running.close_input();
        let (code, said) = running.end().await;
        assert!(code == Some(0) && said.contains(GIVEN_UP), "{holder:?}: {said}");
    }
    let testbed = testbed().await;
    let handle = ends(&testbed.urls(), "acquire job", 0).await;
    testbed.nodes()[2].stop().unwrap();
    let said = ends(&testbed.urls(), &format!("-vv release {}", handle.trim()), 0).await;
    assert!(said.contains(GIVEN_UP), "{said}");
}

#[tokio::test]
async fn quiet_reports_what_lasts() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let failing = "run -q --once-for=1 --attempts=2 job -- false";
    assert_eq!(ends(&urls, failing, 1).await, "");
    assert!(ends(&urls, failing, 1).await.contains("no attempt is left"));

    for (name, script, words) in [
        ("a", "kill -STOP $$", "keeps the lock meanwhile"),
        (
            "b",
            "trap '' TERM; sleep 60 & kill -KILL $$",
            "stays locked until",
        ),
    ] {
        let run = ["run", "-q", "--kill-after=100ms", name, "--", "sh", "-c", script];
        let said = Running::start(with(&urls, &run)).said().await;
        assert!(said.contains(words), "{said}");
    }
}

#[tokio::test]
async fn release_of_a_handle_with_a_line_end_outlasts_an_outage() {
    let testbed = behind_proxies(1).await;
    let redlock = common::connect(&testbed).await;
    let lease = redlock
        .lock("job")
        .ttl(std::time::Duration::from_secs(600))
        .await
        .unwrap();
    let handle = format!("{}\n", lease.try_detach().unwrap().unwrap())
        .parse()
        .unwrap();
    all_proxies(&testbed, Proxy::cut);
    assert_eq!(
        redlock.release_detached(&handle).await.unwrap().kind(),
        "uncertain"
    );
    all_proxies(&testbed, Proxy::heal);
    free(&testbed).await;
}

#[tokio::test]
async fn hold_retries_the_release_of_long_keys_for_longer_than_its_lease_would_allow() {
    let testbed = behind_proxies(1).await;
    let mut running = start(&testbed, "--json", &["hold", "--ttl=45s", "job"]).await;
    all_proxies(&testbed, Proxy::cut);
    running.close_input();
    let notice = loop {
        let line = running.said().await;
        if line.contains("trying for up to") {
            break line;
        }
    };
    assert!(notice.contains("trying for up to 20s"), "{notice}");
    all_proxies(&testbed, Proxy::heal);
    assert_eq!(running.event("released").await["outcome"], "released");
}
