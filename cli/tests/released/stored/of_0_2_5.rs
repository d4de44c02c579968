//! The data of 0.2.5 to 0.2.15, which store the same.

use quorlock::testbed::Testbed;

use super::Stored;
use crate::released::{ends, value};
use crate::support::{eventually, holder};

async fn with_backups() -> Stored {
    let testbed = Testbed::builder()
        .nodes(2)
        .arg("maxmemory-policy", "volatile-lru");
    Stored::on(testbed.start().await.unwrap(), &["0.2.5/backups.keys"]).await
}

async fn assert_appended_copies_count(urls: &[String]) {
    for key in ["build-2513", "build-2731", "build-5221"] {
        ends(urls, &format!("run -E 9 --once-for {key} deploy -- true"), 9).await;
    }
    // Only the last line of this key says that both attempts are used.
    ends(urls, "run --attempts 2 --once-for build-5688 deploy -- true", 75).await;
}

#[tokio::test]
async fn reads_appended_backups() {
    let stored = with_backups().await;
    assert_appended_copies_count(&stored.urls()).await;
}

#[tokio::test]
async fn new_copy_joins_appended_copies() {
    let stored = with_backups().await;
    ends(&stored.urls(), "run --once-for build-9354 deploy -- true", 0).await;
    let backup = value(stored.node(), "quorlock:#marks:700#views").await;
    assert!(backup.contains("build-9354"), "{backup}");
    assert_appended_copies_count(&stored.urls()).await;
}

#[tokio::test]
async fn continues_the_sweep() {
    let stored = with_backups().await;
    let mut holder = holder(&stored.urls(), "job").await;
    eventually("the expired copy is removed", async || {
        let backup = value(stored.node(), "quorlock:#marks:100#views").await;
        !backup.contains("build-451")
    })
    .await;
    ends(&stored.urls(), "run -E 9 --once-for build-296 deploy -- true", 9).await;
    holder.close_input();
    assert_eq!(holder.end().await.0, Some(0));
}

#[tokio::test]
async fn merged_registration_conflicts_with_another_list() {
    let stored = Stored::start(&["0.2.5/registrations.keys"]).await;
    let said = ends(&stored.urls(), "run --no-wait job -- true", 78).await;
    assert!(said.contains("on db1 (pid 17510)"), "{said}");
}
