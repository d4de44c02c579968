//! Another program's script errors change the server's `INFO`, which has a line for each error's first word.

use std::time::Duration;

use common::forwarder::{Chunk, Forwarder, unchanged};
use common::{PATIENCE, eventually, tell, unguarded};
use quorlock::node::NodeState;
use quorlock::testbed::Testbed;
use quorlock::{ReleaseOutcome, cli};

#[tokio::test]
async fn an_info_that_is_not_utf_8_stops_no_locks() {
    let testbed = Testbed::start(1).await.unwrap();
    let node = &testbed.nodes()[0];
    let script = r"return redis.error_reply('order=\196\227 is closed')";
    let failed = common::ask::<()>(&node.url(), &[b"EVAL", script.as_bytes(), b"0"]).await;
    failed.unwrap_err();
    let info: Vec<u8> = common::ask(&node.url(), &[b"INFO"]).await.unwrap();
    str::from_utf8(&info).unwrap_err();

    for through_fred in [false, true] {
        let builder = unguarded(testbed.urls()).through_fred(through_fred);
        let redlock = builder.connect().await.unwrap();
        let lease = redlock.lock("job").within(PATIENCE).await.unwrap();
        tell(node, &["CLIENT", "KILL", "TYPE", "NORMAL"]).await;
        eventually("the lease is renewed", async || lease.extend().await.is_ok()).await;
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
    let findings = cli::check_up(unguarded(testbed.urls())).await.unwrap().findings;
    let lacks_info = |code: &str| ["unreadable", "not_checked"].contains(&code);
    assert!(
        !findings.iter().any(|finding| lacks_info(finding.code)),
        "{findings:?}"
    );
}

/// Recent servers limit the number of those lines, so a proxy announces the long reply.
#[tokio::test]
async fn an_info_that_is_too_long_names_the_cure() {
    let testbed = Testbed::start(1).await.unwrap();
    let lengthen = |arrived: &mut Vec<u8>| {
        if arrived.windows(8).any(|bytes| bytes == b"# Server") {
            arrived.clear();
            return Some(Chunk::new(b"$1100000\r\n# Server\r\n".to_vec()));
        }
        unchanged(arrived)
    };
    let proxy = Forwarder::start(testbed.nodes()[0].addr(), move || (unchanged, lengthen)).await;
    let builder = || unguarded([format!("redis://{}", proxy.addr())]).through_fred(false);
    let redlock = builder().connect_lazy().unwrap();
    eventually("the fault names the cure", async || {
        matches!(&redlock.nodes()[0].state, NodeState::Down(fault) if fault.to_string().contains("CONFIG RESETSTAT"))
    })
    .await;
    // `doctor` waits this long for the node to connect.
    let checked = cli::check_up(builder().connect_timeout(Duration::from_secs(5))).await;
    let findings = format!("{:?}", checked.unwrap().findings);
    assert!(findings.contains("CONFIG RESETSTAT"), "{findings}");
    assert!(!findings.contains("scheme and port"), "{findings}");
}
