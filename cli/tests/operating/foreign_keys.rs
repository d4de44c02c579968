//! Scans of nodes that have many keys.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use common::forwarder::{Forwarder, unchanged};
use common::{calls, tell};
use quorlock::testbed::{TestNode, Testbed};
use tokio::time::sleep;

use super::exporter::{assert_locks_are_unknown, exporter, get, sample};
use crate::support::terminal::Terminal;
use crate::support::{Running, ends, eventually, holder, json, on_all, tool, with};
use crate::{behind_proxies, one_node};

/// The proxies' delay for each page.
const PAGE_DELAY: Duration = Duration::from_millis(50);
/// So many pages outlast the timeout of any single request.
const MANY_PAGES: u64 = 110;
/// The invented cursors begin above the real ones.
const FIRST_CURSOR: u64 = 1 << 40;

/// Returns a command that replies as `SCAN` does if it has seen only foreign keys.
fn empty_page(next: u64) -> Vec<String> {
    vec!["EVAL".into(), format!("return {{'{next}', {{}}}}"), "0".into()]
}

/// Returns the index of the cursor, if the command reads a page of keys or of marks.
fn cursor_index(words: &[String]) -> Option<usize> {
    match &*words[0] {
        "SCAN" => Some(1),
        "EVAL" | "EVALSHA" if words.len() == 6 && words[5].ends_with("*#*") => Some(4),
        _ => None,
    }
}

/// Nodes whose scans find only foreign keys for as long as the test wants, and then the real keys.
struct Crowded {
    forwarders: Vec<Forwarder>,
    pages: Vec<Arc<AtomicU64>>,
    may_end: Arc<AtomicBool>,
}

impl Crowded {
    async fn start(testbed: &Testbed) -> Crowded {
        let mut crowded = Crowded {
            forwarders: Vec::new(),
            pages: Vec::new(),
            may_end: Arc::default(),
        };
        for node in testbed.nodes() {
            node.proxy().unwrap().delay(PAGE_DELAY);
            let pages = Arc::<AtomicU64>::default();
            crowded.pages.push(pages.clone());
            let may_end = crowded.may_end.clone();
            let rule = move |words: &[String]| {
                let index = cursor_index(words)?;
                if !may_end.load(SeqCst) {
                    return Some(empty_page(FIRST_CURSOR + pages.fetch_add(1, SeqCst)));
                }
                let mut words = words.to_vec();
                if words[index].parse::<u64>().unwrap() >= FIRST_CURSOR {
                    words[index] = "0".into();
                }
                Some(words)
            };
            crowded
                .forwarders
                .push(Forwarder::rewriting(node.addr(), rule).await);
        }
        crowded
    }

    fn urls(&self) -> Vec<String> {
        self.forwarders.iter().map(Forwarder::url).collect()
    }

    async fn wait_for_pages(&self, count: u64) {
        eventually("all nodes are being scanned", async || {
            self.pages.iter().all(|pages| pages.load(SeqCst) >= count)
        })
        .await;
    }

    fn let_scans_end(&self, may_end: bool) {
        self.may_end.store(may_end, SeqCst);
    }
}

/// Sets keys whose names are `format` with a number.
async fn fill(node: &TestNode, format: &str, count: u64) {
    let script = "for i = ARGV[2], ARGV[3] do redis.call('SET', ARGV[1]:format(i), 'x') end return 1";
    // Each call is short, so that it does not time out on a busy machine.
    for first in (1..=count).step_by(1_000) {
        let [first, last] = [first, count.min(first + 999)].map(|number| number.to_string());
        let words = ["EVAL", script, "0", format, &first, &last].map(str::as_bytes);
        common::ask::<i64>(&node.url(), &words).await.unwrap();
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn commands_scan_all_nodes_at_once_and_show_progress() {
    let testbed = behind_proxies(3).await;
    let _held = holder(&testbed.urls(), "nightly").await;
    let check = async |line: &str, pages, result: &str| {
        let crowded = Crowded::start(&testbed).await;
        let script = format!("exec \"$0\" {line} </dev/null");
        let mut terminal = Terminal::start(
            &["sh", "-c", &script, env!("CARGO_BIN_EXE_quorlock")],
            |command| {
                command
                    .env("QUORLOCK_NODES", crowded.urls().join(","))
                    .env("TERM", "xterm");
            },
        );
        terminal.shows("scanning, page").await;
        crowded.wait_for_pages(pages).await;
        crowded.let_scans_end(true);
        terminal.shows(result).await;
    };
    tokio::join!(
        check("locks", 10, "nightly: held"),
        check("top", MANY_PAGES, "1 lock held"),
        check("members", 10, "pid"),
        check("doctor", 10, "on 3 nodes"),
        check("show --marks nightly", 10, "no marks found"),
    );
}

#[tokio::test]
async fn init_outlasts_a_long_scan_and_reads_the_records_again() {
    let init = async |is_emptied| {
        let testbed = behind_proxies(1).await;
        on_all(&testbed, &["FLUSHALL"]).await;
        let crowded = Crowded::start(&testbed).await;
        let init = Running::start(with(&crowded.urls(), &["init", "--yes"]));
        // The first five seconds belong to the wait for running clients.
        crowded.wait_for_pages(2 * MANY_PAGES).await;
        if is_emptied {
            on_all(&testbed, &["FLUSHALL"]).await;
        }
        crowded.let_scans_end(true);
        init.end().await
    };
    let (untouched, emptied) = tokio::join!(init(false), init(true));
    assert_eq!(untouched, (Some(0), String::new()));
    // The code depends on whether a heartbeat has noticed the loss first.
    assert!(matches!(emptied.0, Some(69 | 75)), "{emptied:?}");
}

#[tokio::test]
async fn exporter_serves_its_last_whole_listing() {
    let testbed = behind_proxies(1).await;
    let _held = holder(&testbed.urls(), "nightly").await;
    let crowded = Crowded::start(&testbed).await;
    let (_exporter, url) = exporter(&crowded.urls(), "127.0.0.1:0").await;
    let read = async |series| sample(&get(&url, "/metrics").await.1, series);
    assert_locks_are_unknown(&get(&url, "/metrics").await.1);
    assert_eq!(read("list_is_cut").await, Some(1.0));

    crowded.let_scans_end(true);
    eventually("the listing has ended", async || {
        read("locks_held").await == Some(1.0)
    })
    .await;
    crowded.let_scans_end(false);
    let _second = holder(&testbed.urls(), "weekly").await;
    eventually("the next listing is overdue", async || {
        get(&url, "/").await.1.contains(" ago; scanning")
    })
    .await;
    assert_eq!(read("locks_held").await, Some(1.0));
    assert_eq!(read("list_is_cut").await, Some(0.0));
    assert!(read("list_age_seconds").await >= Some(10.0));

    crowded.let_scans_end(true);
    eventually("the next listing is served", async || {
        read("locks_held").await == Some(2.0)
    })
    .await;
}

#[tokio::test]
async fn scan_ends_if_its_cursors_repeat() {
    let testbed = one_node().await;
    on_all(&testbed, &["FLUSHALL"]).await;
    let cycle = |words: &[String]| {
        Some(empty_page(
            words[cursor_index(words)?].parse::<u64>().unwrap() % 3 + 1,
        ))
    };
    let forwarder = Forwarder::rewriting(testbed.nodes()[0].addr(), cycle).await;
    for line in [
        "init --yes",
        "locks",
        "top",
        "members",
        "doctor",
        "show --marks job",
    ] {
        let (_, said) = tool(&[forwarder.url()], line).await;
        assert!(said.contains("SCAN does not advance"), "{line}: {said}");
    }
}

#[tokio::test]
async fn past_clients_cost_no_round_trip_each() {
    const CLIENTS: u64 = 5_000;
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    tell(node, &["FLUSHALL"]).await;
    fill(node, "quorlock:%010x#client", CLIENTS).await;
    // A round trip begins with the first request after a reply.
    let round_trips = Arc::<AtomicU64>::default();
    let counter = round_trips.clone();
    let forwarder = Forwarder::start(node.addr(), move || {
        let counter = counter.clone();
        let has_reply = Arc::new(AtomicBool::new(true));
        let had_reply = has_reply.clone();
        let requests = move |arrived: &mut Vec<u8>| {
            counter.fetch_add(had_reply.swap(false, SeqCst).into(), SeqCst);
            Some(unchanged(arrived)?.after(sleep(Duration::from_millis(5))))
        };
        let replies = move |arrived: &mut Vec<u8>| {
            has_reply.store(true, SeqCst);
            unchanged(arrived)
        };
        (requests, replies)
    })
    .await;
    for line in [
        "init --yes",
        "locks",
        "top",
        "members",
        "doctor",
        "show --marks job",
    ] {
        let before = calls(node, "scan").await;
        ends(&[forwarder.url()], line, 0).await;
        let pages = calls(node, "scan").await - before;
        let round_trips = round_trips.swap(0, SeqCst);
        assert!((1..CLIENTS / 100).contains(&pages), "{line}: {pages}");
        assert!(round_trips < CLIENTS / 10, "{line}: {round_trips}");
    }
}

#[tokio::test]
async fn paused_scan_loses_no_lock() {
    let testbed = Testbed::start(2).await.unwrap();
    fill(&testbed.nodes()[0], "cache:%d", 10_000).await;
    fill(&testbed.nodes()[0], "quorlock:job%d", 10).await;
    fill(&testbed.nodes()[1], "quorlock:job%d", 5_000).await;
    let listed = ends(&testbed.urls(), "locks", 0).await;
    assert_eq!(
        listed.lines().filter(|line| line.starts_with("job")).count(),
        5_000
    );
}

#[tokio::test]
async fn doctor_advises_a_database_that_needs_one_page() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    fill(node, "cache:%d#done", 110_000).await;
    let said = ends(&testbed.urls(), "doctor", 0).await;
    assert!(
        said.contains("[many_foreign_keys]") && said.contains("such as /1"),
        "{said}"
    );
    // Under this prefix, the same keys are completion marks.
    let said = ends(&testbed.urls(), "doctor --key-prefix cache:", 0).await;
    assert!(!said.contains("many_foreign_keys"), "{said}");

    let own = [format!("{}/1", node.url())];
    let said = ends(&own, "doctor", 0).await;
    assert!(!said.contains("many_foreign_keys"), "{said}");
    let before = calls(node, "scan").await;
    json(&own, &["top"]).await;
    assert_eq!(calls(node, "scan").await - before, 1);
}
