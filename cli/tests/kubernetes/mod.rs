//! The files of `deploy/kubernetes/`, on local processes. `make trial NAME=kubernetes` runs them in a cluster.

mod hooks;
mod manifests;
mod pods;

use std::time::{Duration, Instant};

use tokio::process::Command;

use crate::support::{Running, eventually, finish, text};
use manifests::{Namespace, container, resource, string};

/// Returns what a successful command prints.
async fn succeed(mut command: Command) -> String {
    command.env("QUORLOCK_CONNECT_TIMEOUT", "30s");
    let output = finish(command).await;
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout).trim().to_owned()
}

#[test]
fn masters_are_found_before_they_are_ready_and_evicted_one_at_a_time() {
    let [set, service, budget] =
        ["StatefulSet", "Service", "PodDisruptionBudget"].map(|kind| resource("masters.yaml", kind));
    let labels = &set["spec"]["template"]["metadata"]["labels"];
    assert_eq!(set["spec"]["serviceName"], service["metadata"]["name"]);
    assert_eq!(string(&set["spec"]["podManagementPolicy"]), "Parallel");
    assert_eq!(&service["spec"]["selector"], labels);
    assert_eq!(service["spec"]["publishNotReadyAddresses"].as_bool(), Some(true));
    assert_eq!(&budget["spec"]["selector"]["matchLabels"], labels);
    assert_eq!(budget["spec"]["maxUnavailable"].as_i64(), Some(1));
}

#[tokio::test]
async fn a_new_set_comes_up_and_a_restarted_master_is_ready_after_its_guard() {
    let mut namespace = Namespace::start(&[("QUORLOCK_TTL", "6s"), ("QUORLOCK_GUARD_WINDOW", "6s")]).await;
    let deployment = resource("exporter.yaml", "Deployment");
    let exporter = container(&deployment, 0);
    let running = Running::start(namespace.command(exporter, 0));
    for path in [string(&exporter["readinessProbe"]["httpGet"]["path"]), "/healthz"] {
        eventually("the exporter is ready", async || {
            matches!(
                common::http::ask(&namespace.exporter, "GET", path).await,
                Ok((200, _))
            )
        })
        .await;
    }
    drop(running);

    let cron_job = resource("cronjob.yaml", "CronJob");
    let job = container(&cron_job["spec"]["jobTemplate"], 0);
    for (number, printed) in [
        (0, "the report is written"),
        (0, ""),
        (1, "the report is written"),
    ] {
        assert_eq!(succeed(namespace.command(job, number)).await, printed);
    }

    namespace.stop_server(4).await;
    let failed = namespace.probe(4).await;
    let reason = text(&failed.stdout);
    assert!(
        !failed.status.success() && reason.contains("not connected") && reason.lines().count() == 1,
        "{failed:?}"
    );
    namespace.ready(3).await;
    let restarted = Instant::now();
    namespace.start_server(4);
    namespace.ready(4).await;
    assert!(restarted.elapsed() > Duration::from_secs(6));
}
