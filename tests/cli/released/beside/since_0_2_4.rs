//! What 0.2.4 has added, used by each release since and by today's tool together.

use super::{Release, both_ways, end};
use crate::support::{Running, eventually};

for_each_release![
    since V0_2_4:
    a_handle_keeps_its_note,
    head_starts_are_shown,
    a_watcher_sees_the_release,
];

async fn a_handle_keeps_its_note(release: Release) {
    both_ways(release, 3, async |one, other, _| {
        let acquired = one.json("acquire --note address job").await;
        let handle = acquired["handle"].as_str().unwrap();
        assert_eq!(other.json("show job").await["note"], "address");
        other.ends(&format!("extend {handle}"), 0).await;
        assert_eq!(one.json("show job").await["note"], "address");
    })
    .await;
}

async fn head_starts_are_shown(release: Release) {
    both_ways(release, 3, async |one, other, _| {
        let (holder, _) = one.hold("run", "job").await;
        let urgent = Running::start(other.command("run --head-start 1h --wait forever job -- true"));
        eventually("the other tool shows the head start", async || {
            one.json("show job").await["waiters"][0]["has_head_start"] == true
        })
        .await;
        end(holder).await;
        end(urgent).await;
    })
    .await;
}

async fn a_watcher_sees_the_release(release: Release) {
    both_ways(release, 3, async |one, other, testbed| {
        let (holder, _) = one.hold("run", "job").await;
        let watcher = Running::start(other.command("wait --wait forever job"));
        eventually("the watcher listens", async || {
            let channels = common::tell(&testbed.nodes()[0], &["PUBSUB", "CHANNELS", "*#watchers#*"]).await;
            !channels.as_array().unwrap().is_empty()
        })
        .await;
        other.ends("wait --no-wait job", 75).await;
        end(holder).await;
        end(watcher).await;
    })
    .await;
}
