//! Users with restricted rights, and servers that refuse commands.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorlock::node::Fault;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{AcquireError, ConnectError, Redlock, ReleaseOutcome};

use common::forwarder::Forwarder;
use common::{keys, unguarded};

/// Returns the rights of `docs/reference/nodes.md` without `missing`. tests/servers/transport/rights.rs tests all of them.
fn without(missing: &[&str]) -> Vec<&'static str> {
    let rights = common::recommended_rights()
        .into_iter()
        .filter(|right| right.starts_with('+'));
    rights.filter(|right| !missing.contains(right)).collect()
}

/// Returns a node, and a URL of a user with only these rights.
async fn with_rights(keys: &str, rights: &[&str]) -> (Testbed, String) {
    let testbed = Testbed::start(1).await.unwrap();
    let node = &testbed.nodes()[0];
    let mut rule = vec!["ACL", "SETUSER", "locker", "on", ">secret", keys];
    rule.extend(rights);
    let answer = node.command(&rule).await.unwrap();
    assert!(!answer.is_error(), "{answer:?}");
    let url = format!("redis://locker:secret@{}", node.addr());
    (testbed, url)
}

#[tokio::test]
async fn a_user_who_may_not_load_scripts_can_lock() {
    let (_testbed, url) = with_rights("~quorlock:*", &without(&["+script|load"])).await;
    let redlock = Redlock::connect([url]).await.unwrap();
    for fencing in [true, false] {
        let request = redlock.lock("job").fencing(fencing);
        let lease = request.clone().acquire().await.unwrap();
        let second = request.try_acquire().await;
        assert!(matches!(second, Err(AcquireError::Held { .. })), "{second:?}");
        assert!(lease.extend().await.is_ok());
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
}

/// Checks that connecting or the first acquire fails, and that the error names `right`. Before Redis 7.2, a script's error names
/// no command, so the doctor has to.
async fn assert_refused(url: &str, right: &str) {
    let (text, votes) = match unguarded([url]).connect().await {
        Err(ConnectError::NoQuorum { votes, .. }) => (votes.to_string(), votes),
        Err(other) => panic!("{other:?}"),
        Ok(redlock) => match redlock.lock("job").try_acquire().await {
            Err(AcquireError::NoQuorum { votes, .. }) => (votes.to_string(), votes),
            other => panic!("{other:?}"),
        },
    };
    let faults: Vec<_> = votes.iter().filter_map(|vote| vote.answer.as_ref()).collect();
    assert!(matches!(&faults[..], [Err(Fault::NoPermission { .. })]), "{text}");
    let is_left_to_doctor = right.starts_with('+') && text.contains("`quorlock doctor` names");
    assert!(text.contains(right) || is_left_to_doctor, "{text}");
    assert!(text.contains("NOPERM") && !text.contains("+evalsha"), "{text}");
}

/// A script that a missing right stops half way leaves no lock.
#[tokio::test]
async fn a_user_who_may_not_count_is_told_what_is_missing() {
    let (testbed, url) = with_rights("~quorlock:*", &without(&["+pttl"])).await;
    assert_refused(&url, "+pttl").await;
    assert_eq!(keys(&testbed.nodes()[0]).await, 0);
}

#[tokio::test]
async fn a_user_who_may_not_touch_the_keys_is_told_what_is_missing() {
    let (_testbed, url) = with_rights("~other:*", &without(&[])).await;
    assert_refused(&url, "~quorlock:*").await;
}

#[tokio::test]
async fn a_user_who_may_not_be_probed_is_told_what_is_missing() {
    for missing in [["+info"].as_slice(), &["+eval", "+evalsha"]] {
        let (_testbed, url) = with_rights("~quorlock:*", &without(missing)).await;
        let text = not_connected(url).await;
        assert!(text.contains("NOPERM") && text.contains(missing[0]), "{text}");
    }
}

#[tokio::test]
async fn a_server_without_scripts_is_refused() {
    let settings = format!("{}/without-scripts.conf", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&settings, "rename-command EVALSHA hidden\n").unwrap();
    let testbed = Testbed::builder().nodes(1).arg("include", settings);
    let testbed = testbed.start().await.unwrap();
    let text = not_connected(testbed.urls()[0].clone()).await;
    assert!(text.contains("it runs no scripts"), "{text}");
}

/// Connects through a proxy that answers the first `command` with the error `code`.
async fn connect_after_refusal(node: &TestNode, command: &'static str, code: &'static str) -> Redlock {
    let has_refused = Arc::new(AtomicBool::new(false));
    let seen = has_refused.clone();
    let refuse_once = move |words: &[String]| {
        let script = format!("return {{ err = '{code} for the moment' }}");
        (words[0] == command && !seen.swap(true, Relaxed)).then(|| vec!["EVAL".into(), script, "0".into()])
    };
    let proxy = Forwarder::rewriting(node.addr(), refuse_once).await;
    let builder = unguarded([proxy.url()]).connect_within(Duration::from_secs(60));
    let redlock = builder.connect().await.unwrap();
    assert!(has_refused.load(Relaxed), "no {command} was sent");
    redlock
}

/// Valkey 9.2 refuses `SCRIPT LOAD` while it is full.
#[tokio::test]
async fn a_passing_refusal_of_script_load_does_not_rule_out_evalsha() {
    for code in ["OOM", "BUSY", "LOADING"] {
        let testbed = Testbed::start(1).await.unwrap();
        let node = &testbed.nodes()[0];
        let redlock = connect_after_refusal(node, "SCRIPT", code).await;
        let request = redlock.lock("job").ttl(Duration::from_secs(600));
        let lease = request.acquire().await.unwrap();
        let before = common::calls(node, "evalsha").await;
        lease.extend().await.unwrap();
        assert!(common::calls(node, "evalsha").await > before, "{code}");
    }
}

#[tokio::test]
async fn a_passing_refusal_is_not_reported_as_a_missing_permission() {
    let builder = Testbed::builder().nodes(1).arg("appendonly", "yes");
    let testbed = builder.arg("appendfsync", "everysec").start().await.unwrap();
    let undisturbed = common::connect(&testbed).await;
    let mut states = Vec::new();
    for (command, code) in [("PUBLISH", "BUSY"), ("CONFIG", "BUSY"), ("CONFIG", "LOADING")] {
        let redlock = connect_after_refusal(&testbed.nodes()[0], command, code).await;
        states.push(redlock.nodes()[0].state.clone());
    }
    assert_eq!(states, vec![undisturbed.nodes()[0].state.clone(); 3]);
}

async fn not_connected(url: String) -> String {
    let error = Redlock::connect([url]).await.unwrap_err();
    assert!(
        matches!(
            error,
            ConnectError::NoQuorum { .. } | ConnectError::Misconfigured(_)
        ),
        "{error:?}"
    );
    error.to_string()
}
