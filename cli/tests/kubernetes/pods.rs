//! What every pod of the manifests and of the pages must declare.

use yaml_rust2::Yaml;

use super::manifests::{items, resource, string};

const SERVICE: &str = include_str!("../../../examples/service.rs");

/// Returns the name and the pod's spec of each workload.
fn pods() -> [(&'static str, Yaml); 5] {
    let cron_job = resource("cronjob.yaml", "CronJob");
    [
        ("masters", resource("masters.yaml", "StatefulSet")),
        ("exporter", resource("exporter.yaml", "Deployment")),
        ("job", cron_job["spec"]["jobTemplate"].clone()),
        ("leader", resource("leader.yaml", "Deployment")),
        ("service", resource("billing.yaml", "Deployment")),
    ]
    .map(|(name, workload)| (name, workload["spec"]["template"]["spec"].clone()))
}

fn containers(pod: &Yaml) -> &[Yaml] {
    pod["containers"].as_vec().unwrap()
}

#[test]
fn pods_are_restricted_and_have_a_read_only_root() {
    for (name, pod) in pods() {
        let context = &pod["securityContext"];
        assert_eq!(context["runAsNonRoot"].as_bool(), Some(true), "{name}");
        let profile = context["seccompProfile"]["type"].as_str();
        assert_eq!(profile, Some("RuntimeDefault"), "{name}");
        for container in containers(&pod) {
            let context = &container["securityContext"];
            let flags = ["allowPrivilegeEscalation", "readOnlyRootFilesystem"];
            let flags = flags.map(|flag| context[flag].as_bool());
            assert_eq!(flags, [Some(false), Some(true)], "{name}");
            assert_eq!(context["capabilities"]["drop"][0].as_str(), Some("ALL"), "{name}");
        }
    }
}

#[test]
fn containers_request_cpu() {
    for (name, pod) in pods() {
        for container in containers(&pod) {
            let request = &container["resources"]["requests"]["cpu"];
            assert!(!request.is_badvalue(), "{name}");
        }
    }
}

#[test]
fn clients_get_the_nodes_and_mount_the_password() {
    let map = resource("masters.yaml", "ConfigMap");
    let file = string(&map["data"]["QUORLOCK_PASSWORD_FILE"]);
    let folder = file.strip_suffix("/password").unwrap();
    for (name, pod) in pods() {
        let client = containers(&pod).last().unwrap();
        let source = &client["envFrom"][0]["configMapRef"]["name"];
        assert_eq!(source, &map["metadata"]["name"], "{name}");
        let mount = items(&client["volumeMounts"]).find(|mount| string(&mount["mountPath"]) == folder);
        let mount = mount.unwrap_or_else(|| panic!("{name} does not mount {folder}"));
        let volume = items(&pod["volumes"]).find(|volume| volume["name"] == mount["name"]);
        let secret = volume.and_then(|volume| volume["secret"]["secretName"].as_str());
        assert_eq!(secret, Some("quorlock"), "{name}");
    }
}

#[test]
fn the_services_grace_period_covers_its_pause_and_its_shutdown() {
    let [.., (_, service)] = pods();
    let pause = &containers(&service)[0]["lifecycle"]["preStop"]["sleep"]["seconds"];
    let (_, rest) = SERVICE
        .split_once("SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(")
        .unwrap();
    let shutdown: i64 = rest.split(')').next().unwrap().parse().unwrap();
    let grace_period = service["terminationGracePeriodSeconds"].as_i64().unwrap();
    assert!(grace_period > pause.as_i64().unwrap() + shutdown);
}

/// With `concurrencyPolicy: Forbid`, a job that hangs would block all later runs.
#[test]
fn the_job_has_a_time_limit() {
    let [_, _, (_, job), ..] = pods();
    let command = &containers(&job)[0]["command"];
    assert!(items(command).any(|word| word.as_str() == Some("--max-hold")));
}

/// `--max-hold` limits only one attempt.
#[test]
fn the_job_states_how_often_it_is_retried() {
    let job = &resource("cronjob.yaml", "CronJob")["spec"]["jobTemplate"];
    assert_eq!(job["spec"]["backoffLimit"].as_i64(), Some(6));
}
