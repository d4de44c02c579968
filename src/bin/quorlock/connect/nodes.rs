//! The nodes, and how to connect to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorlock::node::{Fault, NodeState};
use quorlock::testbed::{Testbed, TestbedBuilder, TestbedError};
#[cfg(feature = "tls")]
use quorlock::typed::bare;
use quorlock::{ConfigError, ConnectError, NodeConfig, NodeStatus, Redlock, RedlockBuilder, split_urls};
use tokio::time::timeout;

use super::{credentials, guard};
use crate::args::variables::{ACKNOWLEDGED_BY, CONFIG, CREDENTIALS_COMMAND, NODES, PASSWORD_FILE};
use crate::args::{Existing, Inspected, Nodes};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::event::{Event, Weight};
use crate::output::report::Report;
use crate::process::signals::Signals;

/// How long a report waits for the other nodes once a quorum is up. A node in another region needs most of a second.
pub(crate) const GRACE_OF_REPORTS: Duration = Duration::from_secs(2);

/// How long the tool waits at its end for slow nodes to delete keys. The keys expire by themselves, too.
pub(crate) const CLEAN_UP: Duration = Duration::from_secs(2);

/// Returns the nodes' URLs.
pub(crate) fn urls(nodes: &Nodes) -> Result<Vec<String>, Failure> {
    let urls = split(&nodes.node)?;
    if urls.is_empty() {
        return Err(Failure::usage(format!(
            "no nodes: name them with --node URL,URL,..., in the variable {NODES}, or as \"nodes\" in the configuration file; to try things out, `quorlock run --testbed` and `quorlock testbed` start local ones"
        )));
    }
    Ok(urls)
}

/// Returns the URLs of several lists.
pub(crate) fn split(lists: &[String]) -> Result<Vec<String>, Failure> {
    let mut urls = Vec::new();
    for list in lists {
        urls.extend(split_urls(list).map_err(Failure::usage)?);
    }
    // The halves of one URL may stand in two lists.
    split_urls(&urls.join(" ")).map_err(Failure::usage)?;
    Ok(urls)
}

/// Checks the URLs of a list.
pub(crate) fn check(list: &str) -> Result<(), ConfigError> {
    for url in split_urls(list)? {
        NodeConfig::from_url(&url)?;
    }
    Ok(())
}

/// Returns whether a list of URLs contains a password.
pub(crate) fn have_passwords(list: &str) -> bool {
    let has_one = |url: url::Url| {
        url.password().is_some()
            || url
                .query_pairs()
                .any(|(name, _)| matches!(&*name, "password" | "pass" | "sentinelPassword"))
    };
    let Ok(urls) = split_urls(list) else {
        // A malformed list can contain a password, too.
        return list.contains('@') || list.to_lowercase().contains("pass");
    };
    urls.iter().flat_map(|url| url::Url::parse(url)).any(has_one)
}

/// Returns how many of `nodes` have to grant a lock.
pub(crate) fn quorum(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// Returns whether the nodes that `count` are a quorum in each partition.
pub(crate) fn have_quorums(partitions: &[Vec<NodeStatus>], count: impl Fn(&NodeStatus) -> bool) -> bool {
    let has_quorum =
        |nodes: &Vec<NodeStatus>| nodes.iter().filter(|node| count(node)).count() >= quorum(nodes.len());
    partitions.iter().all(has_quorum)
}

/// Returns a builder with the nodes and the options to connect.
pub(crate) fn builder(nodes: &Nodes, urls: &[String]) -> Result<RedlockBuilder, Failure> {
    Ok(builder_of(nodes, configs(nodes, urls)?))
}

/// Returns each node of the set. A cluster's URL stands for three in each partition.
pub(crate) fn each(nodes: &Nodes, urls: &[String]) -> Result<Vec<NodeConfig>, Failure> {
    Ok(configs(nodes, urls)?.iter().flat_map(NodeConfig::nodes).collect())
}

/// As [`builder`], for nodes whose URLs are read already.
pub(crate) fn builder_of(nodes: &Nodes, configs: Vec<NodeConfig>) -> RedlockBuilder {
    #[cfg(feature = "tls")]
    if has_tls_options(nodes) && !configs.iter().any(NodeConfig::uses_tls) {
        tracing::warn!(
            "certificates are given, but nothing is encrypted: write rediss:// in the nodes' URLs"
        );
    }
    let mut builder = Redlock::builder();
    // Without the option, the URLs decide.
    if nodes.no_restart_guard {
        builder = builder.restart_guard(false);
    }
    configs
        .into_iter()
        .fold(builder, RedlockBuilder::node)
        .follow_changes(nodes.follow_changes)
        .connect_timeout(nodes.connect_timeout)
}

/// Reads URLs, and adds the options for passwords and certificates.
pub(crate) fn configs(nodes: &Nodes, urls: &[String]) -> Result<Vec<NodeConfig>, Failure> {
    let provider = credentials::provider(nodes);
    let configure = |url: &String| {
        let mut config = with_tls(nodes, NodeConfig::from_url(url).map_err(Failure::usage)?)?;
        if let Some(replicas) = nodes.acknowledged_by {
            config = config.acknowledged_by(replicas, nodes.acknowledged_within);
        }
        Ok(match &provider {
            Some(provider) => config.with_credentials(provider.clone()),
            None => config,
        })
    };
    urls.iter().map(configure).collect()
}

/// As [`builder`], to look for existing locks and clients.
pub(crate) fn builder_for(existing: &Existing) -> Result<RedlockBuilder, Failure> {
    let builder = builder(&existing.nodes, &urls(&existing.nodes)?)?;
    Ok(builder.key_prefix(&existing.key_prefix))
}

/// Connects as an observer, to inspect locks. Fewer nodes than a quorum are enough. `resource` is `None` for all locks.
pub(crate) async fn observe_nodes(inspected: &Inspected, resource: Option<&str>) -> Result<Redlock, Failure> {
    let builder = observer(&inspected.existing, resource)?.connect_grace(GRACE_OF_REPORTS);
    let window = inspected.guard_window;
    connect_to_any(window.into_iter().fold(builder, RedlockBuilder::guard_window)).await
}

/// Connects. Fewer nodes than a quorum are enough.
pub(crate) async fn connect_to_any(builder: RedlockBuilder) -> Result<Redlock, Failure> {
    let (redlock, error) = builder
        .connect_without_quorum()
        .await
        .map_err(|error| not_connected(&error))?;
    match error {
        None | Some(ConnectError::NoQuorum { .. }) => Ok(redlock),
        Some(error) => Err(not_connected(&error)),
    }
}

/// Connects to a quorum of nodes, as an observer. `resource` is `None` for all locks.
pub(crate) async fn connect(existing: &Existing, resource: Option<&str>) -> Result<Redlock, Failure> {
    let connected = observer(existing, resource)?.connect().await;
    connected.map_err(|error| not_connected(&error))
}

/// As [`connect`], but also waits for the other nodes. One that has not answered within `grace` is reported by whoever asks it.
pub(crate) async fn connect_to_all(
    existing: &Existing,
    resource: Option<&str>,
    grace: Duration,
) -> Result<Redlock, Failure> {
    let builder = observer(existing, resource)?.connect_grace(grace);
    builder.connect().await.map_err(|error| not_connected(&error))
}

fn observer(existing: &Existing, resource: Option<&str>) -> Result<RedlockBuilder, Failure> {
    Ok(builder_for(existing)?.observe().for_resources(resource))
}

#[cfg(feature = "tls")]
fn has_tls_options(nodes: &Nodes) -> bool {
    nodes.tls_ca.is_some() || nodes.tls_cert.is_some() || nodes.tls_server_name.is_some()
}

#[cfg(feature = "tls")]
fn with_tls(nodes: &Nodes, config: NodeConfig) -> Result<NodeConfig, Failure> {
    use quorlock::TlsOptions;

    if nodes.tls_cert.is_some() != nodes.tls_key.is_some() {
        return Err(Failure::usage(
            "a client certificate needs --tls-cert and --tls-key: only one of them is given",
        ));
    }
    if !config.uses_tls() || !has_tls_options(nodes) {
        return Ok(config);
    }
    let mut options = TlsOptions::new();
    if let Some(authorities) = &nodes.tls_ca {
        options = options.ca_file(authorities);
    }
    if let (Some(certificate), Some(key)) = (&nodes.tls_cert, &nodes.tls_key) {
        options = options.client_files(certificate, key);
    }
    if let Some(name) = &nodes.tls_server_name {
        options = options.server_name(bare(name));
    }
    config.with_tls(&options).map_err(Failure::usage)
}

#[cfg(not(feature = "tls"))]
fn with_tls(_: &Nodes, config: NodeConfig) -> Result<NodeConfig, Failure> {
    Ok(config)
}

/// Returns why no quorum could be connected, with the exit code.
pub(crate) fn not_connected(error: &ConnectError) -> Failure {
    let code = match error {
        ConnectError::Config(_) => exit::USAGE,
        ConnectError::Misconfigured(_) | ConnectError::OtherNodes(_) => exit::MISCONFIGURED,
        ConnectError::NoRuntime => exit::SYSTEM,
        _ => exit::NO_QUORUM,
    };
    Failure::new(code, error.to_string())
}

/// Returns the warnings about a node's settings, or why the node is not up.
pub(crate) fn warnings(state: NodeState) -> Result<Vec<String>, Fault> {
    match state {
        NodeState::Up { warnings } => Ok(warnings),
        NodeState::Down(fault) => Err(fault),
        _ => Err(Fault::Disconnected {
            reason: "no answer yet".into(),
        }),
    }
}

/// Returns each warning once, with the number of slots that have it. With partitions, many slots share a server.
pub(crate) fn of_slots<'a>(warnings: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    warnings.for_each(|warning| *counts.entry(warning).or_default() += 1);
    let line =
        |(warning, slots)| format!("the servers of {slots} slots (`quorlock doctor` names them): {warning}");
    counts.into_iter().map(line).collect()
}

/// Returns the nodes that may have forgotten locks, and why. They give no locks until the forgotten ones have expired.
pub(crate) fn forgetful(redlock: &Redlock) -> Vec<(Arc<str>, Fault)> {
    let fault = |node: &NodeStatus| node.left_out.clone().filter(may_have_forgotten);
    let nodes = redlock.nodes().into_iter();
    nodes
        .filter_map(|node| Some((node.name.clone(), fault(&node)?)))
        .collect()
}

/// Returns whether the fault says that the node has lost what it knew.
pub(crate) fn may_have_forgotten(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Restarted { .. } | Fault::Evicted { .. } | Fault::Replaced { .. }
    )
}

/// Warns of nodes that may have forgotten locks.
pub(crate) fn warn_of_forgetful(forgetful: &[(Arc<str>, Fault)], report: &Report) {
    if forgetful.is_empty() {
        return;
    }
    let nodes: Vec<String> = forgetful
        .iter()
        .map(|(node, fault)| format!("{node}: {fault}"))
        .collect();
    let advice = guard::advice(forgetful.iter().map(|(_, fault)| fault));
    report.event(&Event::Log {
        weight: Weight::Warning,
        text: &format!(
            "some nodes may have forgotten locks: {}{advice}",
            nodes.join("; ")
        ),
    });
}

/// Waits until no key is left on the nodes, `limit` at most.
pub(crate) async fn clean_up(redlock: &Redlock, limit: Duration) {
    if timeout(limit, redlock.shutdown()).await.is_err() {
        tracing::debug!("some nodes have not confirmed that the lock is deleted; it expires there by itself");
    }
}

/// Returns the variables that point a command at a testbed instead of the configured nodes. A testbed has no password, and must not get
/// that of other nodes.
pub(crate) fn testbed_variables(urls: &str) -> [(&'static str, Option<&str>); 5] {
    [
        (NODES, Some(urls)),
        (PASSWORD_FILE, None),
        (CREDENTIALS_COMMAND, None),
        (ACKNOWLEDGED_BY, None),
        (CONFIG, Some("/dev/null")),
    ]
}

/// Starts a testbed, does `work` on it, and ends it. A signal during the start ends it at once.
pub(crate) async fn with_testbed(
    builder: TestbedBuilder,
    signals: &mut Signals,
    work: impl AsyncFnOnce(&Testbed, &mut Signals) -> Result<End, Failure>,
) -> Result<End, Failure> {
    let testbed = match signals.or(testbed(builder)).await {
        Ok(testbed) => testbed?,
        Err(signal) => return Ok(End::by(signal)),
    };
    let end = work(&testbed, signals).await;
    testbed.shutdown().await;
    end
}

async fn testbed(builder: TestbedBuilder) -> Result<Testbed, Failure> {
    builder.start().await.map_err(|error| {
        let code = match error {
            TestbedError::NoNodes => exit::USAGE,
            _ => exit::NO_QUORUM,
        };
        Failure::new(code, format!("testbed: {error}"))
    })
}
