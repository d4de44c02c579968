//! Runs the manifests' containers as local processes. Only addresses and mount paths are replaced.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use yaml_rust2::{Yaml, YamlLoader};

use crate::support::ports::{Reserved, reserve};
use crate::support::{eventually, finish, is_on_path, with_tool_on_path};

/// Ends with a line break, as a Secret that was made from a file.
const SECRET: &str = "s3cret\r\n";

/// Returns the first resource of this kind in a file.
pub(super) fn resource(file: &str, kind: &str) -> Yaml {
    let text = fs::read_to_string(common::root().join("deploy/kubernetes").join(file)).unwrap();
    let mut resources = YamlLoader::load_from_str(&text).unwrap().into_iter();
    resources
        .find(|resource| string(&resource["kind"]) == kind)
        .unwrap()
}

pub(super) fn string(value: &Yaml) -> &str {
    value.as_str().unwrap()
}

pub(super) fn items(list: &Yaml) -> impl Iterator<Item = &Yaml> {
    list.as_vec().into_iter().flatten()
}

pub(super) fn container(workload: &Yaml, number: usize) -> &Yaml {
    &workload["spec"]["template"]["spec"]["containers"][number]
}

/// The masters of `masters.yaml`, and what other pods need to reach them.
pub(super) struct Namespace {
    set: Yaml,
    servers: BTreeMap<usize, Child>,
    ports: Vec<u16>,
    pub(super) exporter: String,
    /// Added to the ConfigMap.
    settings: &'static [(&'static str, &'static str)],
    folder: TempDir,
    /// Keeps the ports from other tests while no server listens.
    _reserved: (Vec<Reserved>, Reserved),
}

impl Namespace {
    /// Starts all masters on empty volumes, and waits until they are ready. The probes are the only clients.
    pub(super) async fn start(settings: &'static [(&'static str, &'static str)]) -> Namespace {
        let set = resource("masters.yaml", "StatefulSet");
        let reserved = Vec::from_iter((0..set["spec"]["replicas"].as_i64().unwrap()).map(|_| reserve()));
        let exporter = reserve();
        let mut namespace = Namespace {
            set,
            servers: BTreeMap::new(),
            ports: reserved.iter().map(|socket| socket.addr.port()).collect(),
            exporter: exporter.addr.to_string(),
            settings,
            folder: TempDir::new().unwrap(),
            _reserved: (reserved, exporter),
        };
        for pod in 0..namespace.ports.len() {
            namespace.start_server(pod);
        }
        for pod in 0..namespace.ports.len() {
            namespace.ready(pod).await;
        }
        namespace
    }

    pub(super) fn start_server(&mut self, pod: usize) {
        let mut server = self.command(container(&self.set, 0), pod);
        server.args(["--bind", "127.0.0.1"]).stdout(Stdio::null());
        self.servers.insert(pod, server.spawn().unwrap());
    }

    pub(super) async fn stop_server(&mut self, pod: usize) {
        let mut server = self.servers.remove(&pod).unwrap();
        terminate(server.id().unwrap());
        assert!(server.wait().await.unwrap().success());
    }

    pub(super) async fn probe(&self, pod: usize) -> Output {
        let probe = container(&self.set, 1);
        let words = items(&probe["readinessProbe"]["exec"]["command"]);
        finish(self.exec(probe, pod, words)).await
    }

    pub(super) async fn ready(&self, pod: usize) {
        eventually("the pod is ready", async || {
            tokio::time::sleep(5 * common::MOMENT).await;
            self.probe(pod).await.status.success()
        })
        .await;
    }

    /// Returns the main process of a container.
    pub(super) fn command(&self, container: &Yaml, pod: usize) -> Command {
        self.exec(
            container,
            pod,
            items(&container["command"]).chain(items(&container["args"])),
        )
    }

    fn exec<'a>(&self, container: &Yaml, pod: usize, words: impl Iterator<Item = &'a Yaml>) -> Command {
        let variables = self.variables(container, pod);
        let replacements = self.replacements(container, pod);
        let local = |text: &str| {
            let text = expand(text, &variables);
            match &*text {
                "6379" => self.ports[pod].to_string(),
                "redis-server" => server_program(),
                _ => replacements
                    .iter()
                    .fold(text, |text, (from, to)| text.replace(from, to)),
            }
        };
        let mut words = words.map(|word| local(string(word)));
        let mut command = with_tool_on_path(words.next().unwrap(), &[]);
        command.args(words).envs(self.settings.iter().copied());
        command.envs(variables.iter().map(|(name, value)| (name, local(value))));
        command
    }

    fn pod_name(&self, pod: usize) -> String {
        format!("{}-{pod}", string(&self.set["metadata"]["name"]))
    }

    fn variables(&self, container: &Yaml, pod: usize) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        for source in items(&container["envFrom"]) {
            let map = resource("masters.yaml", "ConfigMap");
            assert_eq!(source["configMapRef"]["name"], map["metadata"]["name"]);
            for (name, value) in map["data"].as_hash().unwrap() {
                variables.insert(string(name).to_owned(), string(value).to_owned());
            }
        }
        for variable in items(&container["env"]) {
            let from = &variable["valueFrom"];
            let value = match from["fieldRef"]["fieldPath"]
                .as_str()
                .or(from["secretKeyRef"]["key"].as_str())
            {
                Some("password") => SECRET.to_owned(),
                Some("metadata.name") => self.pod_name(pod),
                Some("metadata.labels['batch.kubernetes.io/controller-uid']") => format!("uid-{pod}"),
                // An operator may give every manual Job the same name.
                Some("metadata.labels['batch.kubernetes.io/job-name']") => "manual".to_owned(),
                _ => expand(string(&variable["value"]), &variables),
            };
            variables.insert(string(&variable["name"]).to_owned(), value);
        }
        variables
    }

    /// Creates the container's volumes. Returns the paths and addresses of the cluster, each with its local counterpart.
    fn replacements(&self, container: &Yaml, pod: usize) -> Vec<(String, String)> {
        let mut replacements = vec![("0.0.0.0:9654".to_owned(), self.exporter.clone())];
        let service = string(&self.set["spec"]["serviceName"]);
        for (pod, port) in self.ports.iter().enumerate() {
            replacements.push((
                format!("{}.{service}:6379", self.pod_name(pod)),
                format!("127.0.0.1:{port}"),
            ));
        }
        // The local `/tmp` stays, because the other volumes may be in it.
        for mount in items(&container["volumeMounts"]).filter(|mount| string(&mount["mountPath"]) != "/tmp") {
            let name = string(&mount["name"]);
            let folder = self.folder.path().join(format!("{name}-{pod}"));
            if fs::create_dir(&folder).is_ok() && name == "secret" {
                fs::write(folder.join("password"), SECRET).unwrap();
            }
            replacements.push((
                string(&mount["mountPath"]).to_owned(),
                folder.display().to_string(),
            ));
        }
        replacements
    }
}

fn expand(text: &str, variables: &BTreeMap<String, String>) -> String {
    variables.iter().fold(text.to_owned(), |text, (name, value)| {
        text.replace(&format!("$({name})"), value)
    })
}

fn server_program() -> String {
    std::env::var("QUORLOCK_REDIS_SERVER").unwrap_or_else(|_| {
        if is_on_path("redis-server") {
            "redis-server"
        } else {
            "valkey-server"
        }
        .to_owned()
    })
}

fn terminate(pid: u32) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::TERM).unwrap();
}
