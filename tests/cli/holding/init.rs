//! `quorlock init` on nodes that look new, but are not.

use common::{PATIENCE, acquire_on_all, tell};
use quorlock::testbed::{Data, Testbed};
use quorlock::{Redlock, RedlockBuilder};

use crate::support::{finish, text, with};

fn client(testbed: &Testbed) -> RedlockBuilder {
    Redlock::builder().urls(testbed.urls()).connect_timeout(PATIENCE)
}

async fn flush(testbed: &Testbed) {
    for node in testbed.nodes() {
        tell(node, &["FLUSHALL"]).await;
    }
}

/// Returns the exit code and the messages.
async fn init(testbed: &Testbed) -> (Option<i32>, String) {
    let output = finish(with(&testbed.urls(), &["init", "--yes"])).await;
    (output.status.code(), text(&output.stderr))
}

/// One node, because a client that finds several emptied one after the other also leaves their earlier ids behind.
#[tokio::test]
async fn init_detects_anonymous_holder_after_flush() {
    for is_anonymous in [false, true] {
        let testbed = Testbed::start(1).await.unwrap();
        let mut builder = client(&testbed);
        if is_anonymous {
            builder = builder.anonymous();
        }
        let redlock = builder.connect().await.unwrap();
        let _lease = acquire_on_all(&redlock, "job").await;
        flush(&testbed).await;
        let (code, said) = init(&testbed).await;
        assert_eq!(code, Some(75), "{said}");
    }
}

#[tokio::test]
async fn init_detects_client_with_detached_lease() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = client(&testbed).connect().await.unwrap();
    let _handle = acquire_on_all(&redlock, "job").await.detach().unwrap();
    flush(&testbed).await;
    let (code, said) = init(&testbed).await;
    assert!(
        code == Some(75) && said.contains("a client that has held a lock"),
        "{code:?}: {said}"
    );
}

#[tokio::test]
async fn init_detects_past_use_without_keys() {
    let testbed = Testbed::start(1).await.unwrap();
    let node = &testbed.nodes()[0];
    let job = finish(with(
        &testbed.urls(),
        &["run", "--no-fencing", "job", "--", "true"],
    ))
    .await;
    assert!(job.status.success(), "{}", text(&job.stderr));
    // The job's registration would expire by itself.
    let clients = tell(node, &["KEYS", "*#client"]).await;
    for key in clients.as_array().unwrap() {
        tell(node, &["DEL", key.as_str().unwrap()]).await;
    }
    node.restart(Data::Keep).await.unwrap();
    let (code, said) = init(&testbed).await;
    assert!(
        code == Some(75) && said.contains("was used before"),
        "{code:?}: {said}"
    );
}

#[tokio::test]
async fn init_ignores_client_that_only_waited() {
    let testbed = Testbed::start(3).await.unwrap();
    flush(&testbed).await;
    let waiting = client(&testbed).connect().await.unwrap();
    waiting.lock("job").try_acquire().await.unwrap_err();
    assert_eq!(init(&testbed).await, (Some(0), String::new()));
}
