//! The tickets for broken jobs, from the failure to the next success.

use common::eventually;
use quorlock::testbed::{Data, Testbed};

use super::alertmanager::Alertmanager;
use super::prometheus::Prometheus;
use super::tool::{Exporter, quorlock, run_job, run_named_job};
use super::{free_address, shorten_guard_window};

const ALERT: &str = "QuorlockJobBroken";
const GAUGE: &str = "quorlock_exporter_job_failed";

pub(super) async fn a_failed_jobs_ticket_outlasts_restarts_until_a_success() {
    let testbed = Testbed::start(3).await.unwrap();
    let (urls, address) = (testbed.urls(), free_address());
    shorten_guard_window(&urls).await;
    run_job(&urls, 1).await;
    let exporter = Exporter::start(&urls, address).await;
    let prometheus = Prometheus::start(&[], address).await;
    prometheus.fires(ALERT).await;
    // An alert that ends and fires again gets a new time.
    let active_since = format!("ALERTS_FOR_STATE{{alertname=\"{ALERT}\"}}");
    let opened = prometheus.value(&active_since).await.unwrap();

    drop(exporter);
    assert_fires_while(&prometheus, None).await;
    let _exporter = Exporter::start(&urls, address).await;
    assert_fires_while(&prometheus, Some(1.0)).await;

    for node in testbed.nodes() {
        node.kill().await.unwrap();
    }
    assert_fires_while(&prometheus, None).await;
    for node in testbed.nodes() {
        node.restart(Data::Keep).await.unwrap();
    }
    assert_fires_while(&prometheus, Some(1.0)).await;
    assert_eq!(prometheus.value(&active_since).await, Some(opened));

    run_job(&urls, 0).await;
    prometheus.stop_keeping_alerts();
    prometheus.ends(ALERT).await;
    assert_eq!(prometheus.value(GAUGE).await, Some(0.0));
}

pub(super) async fn each_broken_job_sends_one_notification() {
    let testbed = Testbed::start(2).await.unwrap();
    let urls = testbed.urls();
    let (staging, production) = urls.split_at(1);
    // All three jobs are overdue after two seconds. The first has also failed, which must not give it a
    // second ticket.
    for (urls, name, code) in [
        (staging, "report", 1),
        (staging, "backup", 0),
        (production, "report", 0),
    ] {
        run_named_job(urls, name, "1s", code).await;
        eventually("the job is overdue", async || {
            quorlock(urls, &["jobs", "--json", name]).await["is_overdue"] == true
        })
        .await;
    }
    let exporters = [
        Exporter::start(staging, free_address()).await,
        Exporter::start(production, free_address()).await,
    ];
    let alertmanager = Alertmanager::start().await;
    let namespaces = [
        ("staging", exporters[0].address),
        ("production", exporters[1].address),
    ];
    let prometheus = Prometheus::for_namespaces(&namespaces, alertmanager.address).await;
    let firing = "count(ALERTS{alertname=~\"QuorlockJob.*\",alertstate=\"firing\"})";
    eventually("three alerts fire, and are sent", async || {
        prometheus.value(firing).await == Some(3.0) && alertmanager.notifications_about_jobs().len() >= 3
    })
    .await;
    assert_eq!(
        alertmanager.notifications_about_jobs(),
        [
            "tickets production report QuorlockJobBroken",
            "tickets staging backup QuorlockJobBroken",
            "tickets staging report QuorlockJobBroken",
        ]
    );
}

/// Waits until the gauge has this value, and then until a later evaluation of the rule has left the alert firing.
async fn assert_fires_while(prometheus: &Prometheus, gauge: Option<f64>) {
    eventually(&format!("the gauge is {gauge:?}"), async || {
        prometheus.value(GAUGE).await == gauge
    })
    .await;
    let now = prometheus.value("vector(time())").await.unwrap();
    let later = format!("timestamp(ALERTS{{alertname=\"{ALERT}\",alertstate=\"firing\"}}) > {now}");
    eventually("the alert still fires", async || {
        prometheus.value(&later).await.is_some()
    })
    .await;
}
