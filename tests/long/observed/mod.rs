//! A real Prometheus scrapes three services and `quorlock exporter`, with the configuration and the alert rules of `deploy/`: each
//! panel of the dashboard gets data, and alerts fire and end. Needs `prometheus` and `promtool` on the PATH; `make trial NAME=long` installs
//! them.
//!
//! Starts itself as the services. `QUORLOCK_PICTURE` names an SVG file that the run is drawn into.

mod alertmanager;
mod jobs;
mod picture;
mod prometheus;
#[path = "../../../examples/metrics.rs"]
mod service;
mod tool;

use std::env;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use common::program::program;
use common::{PATIENCE, eventually, http};
use libtest_mimic::Trial;
use prometheus::{Prometheus, promtool};
use quorlock::Redlock;
use quorlock::testbed::{Data, Testbed};
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::process::Child;
use tool::{Exporter, quorlock, run_job};

const SERVICE: &str = "QUORLOCK_OBSERVED_SERVICE";
const SERVICE_TTL: Duration = Duration::from_secs(5);
const DASHBOARD: &str = include_str!("../../../deploy/grafana/quorlock.json");

/// Works as a service, if this process was started as one.
pub(crate) fn child() -> Option<ExitCode> {
    env::var_os(SERVICE)?;
    set_parent_process_death_signal(Some(Signal::KILL)).unwrap();
    service::main().unwrap();
    Some(ExitCode::SUCCESS)
}

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        crate::test(
            "observed::the_rule_tests_have_a_query_of_the_dashboard",
            async || {
                the_rule_tests_have_a_query_of_the_dashboard();
            },
        ),
        crate::test(
            "observed::panels_have_data_and_alerts_fire_and_end",
            panels_have_data_and_alerts_fire_and_end,
        ),
        crate::test(
            "observed::a_failed_jobs_ticket_outlasts_restarts_until_a_success",
            jobs::a_failed_jobs_ticket_outlasts_restarts_until_a_success,
        ),
        crate::test(
            "observed::each_broken_job_sends_one_notification_needs_alertmanager",
            jobs::each_broken_job_sends_one_notification,
        ),
    ]
}

/// `make check` runs the rule tests.
fn the_rule_tests_have_a_query_of_the_dashboard() {
    let tests = include_str!("../../../deploy/prometheus/alerts_test.yml");
    let mut tested = tests
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- expr: "));
    let panels = DASHBOARD.replace("\\\"$job\\\"", "\".*\"");
    assert!(
        tested.any(|query| panels.contains(query)),
        "the dashboard has another query than its test"
    );
}

async fn panels_have_data_and_alerts_fire_and_end() {
    let testbed = Testbed::start(5).await.unwrap();
    let urls = testbed.urls();
    shorten_guard_window(&urls).await;
    run_job(&urls, 1).await;
    let services: Vec<(SocketAddr, Child)> = (0..3).map(|_| start_service(&urls)).collect();
    let services_at: Vec<SocketAddr> = services.iter().map(|(address, _)| *address).collect();
    let exporter = Exporter::start(&urls, free_address()).await;
    let prometheus = Prometheus::start(&services_at, exporter.address).await;
    eventually("all are scraped", async || {
        prometheus.value("sum(up)").await == Some(4.0)
    })
    .await;
    for address in services_at.iter().chain([&exporter.address]) {
        let (status, metrics) = http::ask(&address.to_string(), "GET", "/metrics").await.unwrap();
        assert_eq!(status, 200, "{metrics}");
        promtool(&["check", "metrics"], &metrics);
    }
    for address in &services_at {
        let (_, metrics) = http::ask(&address.to_string(), "GET", "/metrics").await.unwrap();
        // The first one would be no increase otherwise.
        for name in [
            r#"acquires_total{outcome="no_quorum",lock_label=""}"#,
            r#"leases_lost_total{reason="not_renewed",lock_label=""}"#,
            "stale_writes_refused_total",
            r#"token_second_rounds_total{lock_label=""}"#,
        ] {
            assert!(metrics.contains(&format!("\nquorlock_{name} 0\n")), "{metrics}");
        }
    }

    let [killed, stopped, ..] = testbed.nodes() else {
        unreachable!()
    };
    killed.kill().await.unwrap();
    stopped.stop().unwrap();
    for node in [killed, stopped] {
        let down = format!("QuorlockNodeGivesNoLocks\",node=\"{}", node.addr());
        prometheus.fires(&down).await;
    }
    killed.restart(Data::Keep).await.unwrap();
    stopped.resume().unwrap();
    prometheus.ends("QuorlockNodeGivesNoLocks").await;
    // The next renewal sets the key again.
    killed.command(&["DEL", "quorlock:leader"]).await.unwrap();
    let repaired = "sum(quorlock_heals_total) > 0";
    eventually("the key is set again", async || {
        prometheus.value(repaired).await.is_some()
    })
    .await;

    let shown = quorlock(&urls, &["show", "leader", "--json"]).await;
    let owner = shown["owner"].as_str().unwrap();
    quorlock(&urls, &["break", "leader", "--owner", owner, "--json"]).await;
    prometheus.fires("QuorlockLeaseLost\",reason=\"gone").await;
    prometheus.ends("QuorlockLeaseLost").await;

    // A quorum of nodes was there all the time, and the services set buckets.
    for never in [
        "QuorlockHistogramsLackBuckets",
        "QuorlockNoQuorum",
        "QuorlockNobodyGetsLocks",
        "QuorlockStaleWriteRefused",
    ] {
        assert!(!prometheus.has_fired(never).await, "{never}");
    }
    let dashboard: serde_json::Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels
        .iter()
        .filter_map(|panel| panel["targets"].as_array())
        .flatten();
    let queries: Vec<String> = targets
        .map(|target| target["expr"].as_str().unwrap().replace("$job", ".*"))
        .collect();
    assert!(queries.len() > 20, "{queries:?}");
    for query in &queries {
        eventually(query, async || prometheus.value(query).await.is_some()).await;
    }
    for query in documented_queries() {
        // Panics if Prometheus does not understand it.
        prometheus.value(&query).await;
    }
    if let Some(file) = env::var_os("QUORLOCK_PICTURE") {
        picture::draw(&prometheus, file.as_ref()).await;
    }
}

/// A restarted node gives no locks for the guard window, which is half a minute by default.
async fn shorten_guard_window(urls: &[String]) {
    let operator = Redlock::builder().urls(urls).connect_timeout(PATIENCE).observe();
    let operator = operator.connect().await.unwrap();
    operator.set_guard_window(SERVICE_TTL).await.unwrap();
}

/// Returns the queries in the last table of the document, as a reader sees them.
fn documented_queries() -> Vec<String> {
    let document = include_str!("../../../docs/reference/metrics.md");
    let (_, table) = document.split_once("| question | query |").unwrap();
    let queries = table.lines().filter_map(|row| row.split('`').nth(1));
    let queries: Vec<String> = queries.map(|query| query.replace("\\|", "|")).collect();
    assert!(queries.len() >= 5, "{queries:?}");
    queries
}

/// Starts a service. It ends with this process, and when it is dropped.
fn start_service(urls: &[String]) -> (SocketAddr, Child) {
    let address = free_address();
    let mut command = program(env::current_exe().unwrap(), urls);
    command
        .env(SERVICE, "")
        .env("METRICS_ADDRESS", address.to_string());
    (address, command.spawn().unwrap())
}

/// Returns an address on which nobody listens. Programs that cannot say which one they chose get one.
fn free_address() -> SocketAddr {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    // While it is bound, the kernel picks the port for no other socket. A server can still bind it with SO_REUSEADDR.
    std::mem::forget(socket);
    address
}
