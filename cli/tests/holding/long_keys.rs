//! `hold` cannot stop its client program, so its keys get a TTL above the guard window (E11).

use common::tell;

use crate::support::{Running, with};

#[tokio::test]
async fn hold_leaves_its_long_keys_in_an_outage_and_says_so() {
    let testbed = crate::behind_proxies(1).await;
    let node = &testbed.nodes()[0];
    let line = ["hold", "--guard-window", "8s", "--ttl", "10m", "job"];
    let mut holder = Running::start(with(&testbed.urls(), &line));
    holder.line().await;
    node.proxy().unwrap().cut();
    let (code, stderr) = holder.end().await;
    assert_eq!(code, Some(79), "{stderr}");
    assert!(
        stderr.contains("The keys get 600s, so a crash blocks the lock"),
        "{stderr}"
    );
    assert!(stderr.contains("not confirmed"), "{stderr}");
    let millis = tell(node, &["PTTL", "quorlock:job"]).await.as_int().unwrap();
    assert!(millis > 300_000, "{millis}");
}
