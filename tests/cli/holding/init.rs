//! `quorlock init` on nodes that look new, but are not.

use common::{PATIENCE, acquire_on_all, tell};
use quorlock::testbed::{Data, Testbed};
use quorlock::{Redlock, RedlockBuilder};

use crate::one_node;
use crate::support::{finish, on_all, text, with};

fn client(testbed: &Testbed) -> RedlockBuilder {
    Redlock::builder().urls(testbed.urls()).connect_timeout(PATIENCE)
}

/// Returns the exit code and the messages.
async fn init(testbed: &Testbed) -> (Option<i32>, String) {
    let output = finish(with(&testbed.urls(), &["init", "--yes"])).await;
    (output.status.code(), text(&output.stderr))
}

/// One node, because a client that finds several emptied one after the other also leaves their earlier ids behind.
#[tokio::test]
async fn init_detects_anonymous_holder_after_flush() {
    let check = async |is_anonymous| {
        let testbed = one_node().await;
        let mut builder = client(&testbed);
        if is_anonymous {
            builder = builder.anonymous();
        }
        let redlock = builder.connect().await.unwrap();
        let _lease = acquire_on_all(&redlock, "job").await;
        on_all(&testbed, &["FLUSHALL"]).await;
        let (code, said) = init(&testbed).await;
        assert_eq!(code, Some(75), "{said}");
    };
    tokio::join!(check(false), check(true));
}

#[tokio::test]
async fn init_detects_client_with_detached_lease() {
    let testbed = one_node().await;
    let redlock = client(&testbed).connect().await.unwrap();
    let _handle = acquire_on_all(&redlock, "job").await.detach().unwrap();
    on_all(&testbed, &["FLUSHALL"]).await;
    let (code, said) = init(&testbed).await;
    assert!(
        code == Some(75) && said.contains("a client that has held a lock"),
        "{code:?}: {said}"
    );
}

#[tokio::test]
async fn init_detects_past_use_without_keys() {
    let testbed = one_node().await;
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
    on_all(&testbed, &["FLUSHALL"]).await;
    let waiting = client(&testbed).connect().await.unwrap();
    waiting.lock("job").try_acquire().await.unwrap_err();
    assert_eq!(init(&testbed).await, (Some(0), String::new()));
}
