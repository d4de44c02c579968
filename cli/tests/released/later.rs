//! Data of an unknown format gets a clear error. It is not overwritten, and not read as "free" or "not done".

use common::acquire_on_all;
use quorlock::Redlock;
use quorlock::cli::FaultExt;
use quorlock::node::Fault;
use quorlock::testbed::{TestNode, Testbed};

use super::{ends, tell, value};
use crate::support::{Running, eventually, json, with};
use crate::{one_node, testbed};

const LATER: &str = "v2 1829088000000 31536000000";

async fn set(nodes: &[TestNode], key: &str, value: &str) {
    for node in nodes {
        tell(node, &["SET", key, value]).await;
    }
}

async fn assert_kept(nodes: &[TestNode], key: &str, kept: &str) {
    for node in nodes {
        assert_eq!(value(node, key).await, kept);
    }
}

/// Checks that the command fails, and names the key and the likely reason.
async fn refused(testbed: &Testbed, words: &str, key: &str) {
    let said = ends(&testbed.urls(), words, 69).await;
    assert!(
        said.contains(&format!("{key:?}")) && said.contains("a later version"),
        "{words}: {said}"
    );
}

#[tokio::test]
async fn newer_mark_on_any_node_blocks_work() {
    let key = "quorlock:job#done";
    let cases = [
        (3, LATER),
        (1, LATER),
        (1, "2:1829088000000:31536000000"),
        (1, "1829088000000000:1000"),
    ];
    let tried = cases.map(async |(nodes, mark)| {
        let testbed = testbed().await;
        let nodes = &testbed.nodes()[..nodes];
        set(nodes, key, mark).await;
        // Without the third node, the first one must answer.
        testbed.nodes()[2].kill().await.unwrap();
        refused(&testbed, "run --once-per 365d job -- true", key).await;
        refused(&testbed, "show job", key).await;
        assert_kept(&nodes[..1], key, mark).await;
        ends(&testbed.urls(), "run job -- true", 0).await;
    });
    futures_util::future::join_all(tried).await;
}

#[tokio::test]
async fn newer_mark_is_not_outvoted_by_quorum() {
    let testbed = testbed().await;
    let (key, nodes) = ("quorlock:job#done", &testbed.nodes()[..1]);
    set(nodes, key, LATER).await;
    let redlock = Redlock::connect(testbed.urls()).await.unwrap();
    let lease = acquire_on_all(&redlock, "job").await;
    let period = quorlock::Period::containing(std::time::SystemTime::now(), quorlock::MAX_TTL).unwrap();
    let error = lease.is_done(period).await.unwrap_err();
    assert!(error.to_string().contains(key), "{error}");
    // A mark that can be read still counts.
    lease.mark_done(period).await.unwrap();
    assert_eq!(lease.is_done(period).await, Ok(true));
    assert_kept(nodes, key, LATER).await;
}

#[tokio::test]
async fn newer_term_is_not_treated_as_vacant() {
    let testbed = testbed().await;
    let key = "quorlock:job#term";
    set(testbed.nodes(), key, LATER).await;
    let mut leader = Running::start(with(&testbed.urls(), &["lead", "job", "--", "cat"]));
    while !leader.said().await.contains(key) {}
    refused(&testbed, "leader job", key).await;
    leader.close_input();
    leader.end().await;
    refused(&testbed, "show job", key).await;
    // A later version's leader.
    set(testbed.nodes(), "quorlock:job", LATER).await;
    refused(&testbed, "leader job", key).await;
    assert_kept(testbed.nodes(), key, LATER).await;
}

#[tokio::test]
async fn newer_counter_gives_no_token_and_is_kept() {
    let testbed = testbed().await;
    let (key, first) = ("quorlock:job#fence", &testbed.nodes()[..1]);
    let redlock = Redlock::connect(testbed.urls()).await.unwrap();
    let lease = acquire_on_all(&redlock, "job").await;
    eventually("the node has the key", async || {
        !value(&first[0], "quorlock:job").await.is_empty()
    })
    .await;
    set(first, key, LATER).await;
    tell(&first[0], &["DEL", "quorlock:job"]).await;
    let before = common::calls(&first[0], "del").await;
    eventually("a repair has set the key, and has taken it back", async || {
        lease.extend().await.unwrap();
        assert_kept(first, key, LATER).await;
        common::calls(&first[0], "del").await > before
    })
    .await;
    let _ = lease.release().await;

    for counter in [LATER, "99999999999999999999"] {
        set(testbed.nodes(), key, counter).await;
        refused(&testbed, "run --no-wait job -- true", key).await;
        refused(&testbed, "show job", key).await;
        assert_kept(testbed.nodes(), key, counter).await;
    }
}

#[tokio::test]
async fn newer_lock_counts_as_held() {
    let testbed = testbed().await;
    set(testbed.nodes(), "quorlock:job", LATER).await;
    ends(&testbed.urls(), "run --wait 3s job -- true", 75).await;
    assert_eq!(json(&testbed.urls(), &["show", "job"]).await["status"], "held");
    ends(&testbed.urls(), "leader job", 69).await;
    assert_kept(testbed.nodes(), "quorlock:job", LATER).await;
}

/// `bitmap-default-roaring` gives the table another type, too, and then no upgrade helps.
#[tokio::test]
async fn show_points_to_doctor_for_a_table_of_another_type() {
    let testbed = one_node().await;
    tell(
        &testbed.nodes()[0],
        &["HSET", "quorlock:#counters:1#views", "format", "2"],
    )
    .await;
    let output = ends(&testbed.urls(), "show job", 69).await;
    assert!(output.contains("`quorlock doctor`"), "{output}");
}

#[tokio::test]
async fn non_string_data_is_reported() {
    for key in ["quorlock:#node", "quorlock:#views"] {
        let testbed = one_node().await;
        let node = &testbed.nodes()[0];
        tell(node, &["DEL", key]).await;
        tell(node, &["HSET", key, "format", "2"]).await;
        for command in ["run job -- true", "status", "members"] {
            let said = ends(&testbed.urls(), command, 69).await;
            assert!(
                said.contains(key) && said.contains("a later version"),
                "{command}: {said}"
            );
        }
        assert_eq!(tell(node, &["HGET", key, "format"]).await.as_str(), Some("2"));
    }
}

#[tokio::test]
async fn newer_registration_excludes_node() {
    let key = "quorlock:#views";
    // A whole line, and the list in a line.
    for lists in [LATER, "1 1 5000 99999999999999 - v2 a b c"] {
        let testbed = testbed().await;
        set(testbed.nodes(), key, lists).await;
        for command in ["run job -- true", "members", "show job", "locks"] {
            refused(&testbed, command, key).await;
        }
        assert_kept(testbed.nodes(), key, lists).await;
    }
}

#[tokio::test]
async fn running_client_reports_newer_data_and_recovers() {
    let testbed = one_node().await;
    let redlock = Redlock::connect(testbed.urls()).await.unwrap();
    set(testbed.nodes(), "quorlock:#views", LATER).await;
    eventually("the node is left out", async || {
        redlock.nodes()[0].left_out.is_some()
    })
    .await;
    let error = redlock.lock("job").try_acquire().await.unwrap_err();
    let fault = error.votes().unwrap().iter().next().unwrap().answer.clone();
    assert_eq!(
        fault.and_then(Result::err).as_ref().map(Fault::kind),
        Some("unknown_format")
    );
    tell(&testbed.nodes()[0], &["DEL", "quorlock:#views"]).await;
    assert!(redlock.lock("job").acquire().await.is_ok());
}

#[tokio::test]
async fn newer_record_excludes_node() {
    let key = "quorlock:#node";
    let testbed = one_node().await;
    let record = value(&testbed.nodes()[0], key).await;
    let with_later_view = format!("{record}\n{LATER}");
    set(testbed.nodes(), key, &with_later_view).await;
    for command in [
        "run job -- true",
        "show job",
        "locks",
        "members",
        "members change --pin --yes",
    ] {
        refused(&testbed, command, key).await;
    }
    assert_kept(testbed.nodes(), key, &with_later_view).await;

    let later = record.replacen('1', "2", 1);
    set(testbed.nodes(), key, &later).await;
    let said = ends(&testbed.urls(), "run job -- true", 78).await;
    assert!(
        said.contains(key) && said.contains("upgrade this client"),
        "{said}"
    );
    refused(&testbed, "members", key).await;
    assert_kept(testbed.nodes(), key, &later).await;
}

#[tokio::test]
async fn set_change_preserves_newer_data() {
    // The other two members are a quorum.
    let [member, new] = [0, 3];
    let cases = [
        (member, "quorlock:job#done", LATER),
        (member, "quorlock:job#done", "1829088000000000:1000"),
        (member, "quorlock:job#fence", LATER),
        (new, "quorlock:job#done", LATER),
    ];
    let tried = cases.map(async |(node, key, value)| {
        let testbed = Testbed::start(4).await.unwrap();
        let urls = testbed.urls();
        ends(
            &urls[..3],
            "run --guard-window 3s --ttl 3s --once-per 365d job -- true",
            0,
        )
        .await;
        let nodes = &testbed.nodes()[node..=node];
        set(nodes, key, value).await;
        let change = format!("members change --guard-window 3s --yes --to {}", urls[new]);
        let said = ends(&urls[..3], &change, 69).await;
        assert!(said.contains(key) && said.contains("a later version"), "{said}");
        assert_kept(nodes, key, value).await;
    });
    futures_util::future::join_all(tried).await;
}

#[tokio::test]
async fn newer_handle_error_names_its_format() {
    let testbed = one_node().await;
    for command in ["extend", "release"] {
        let words = format!("{command} v5:01a2b0ad-4eb6-7b36-8f77-383c002b56a5:1:30000:deploy");
        let said = ends(&testbed.urls(), &words, 2).await;
        assert!(
            said.contains("format 5") && said.contains("a later version"),
            "{said}"
        );
    }
}
