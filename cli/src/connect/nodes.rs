//! Parses the node URLs, applies the password and TLS options, and connects to the nodes.
//!
//! Also has helpers for reporting node states, and for running a subcommand against a local testbed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use quorlock::cli::quorum;
use quorlock::cli::typed::{bare, check_urls};
use quorlock::cli::{BuilderExt, RedlockExt, causes, split_urls};
use quorlock::node::{Fault, NodeState, Warning};
use quorlock::testbed::{Testbed, TestbedBuilder, TestbedError};
use quorlock::{AddressMap, ConfigError, ConnectError, NodeConfig, NodeStatus, Redlock, RedlockBuilder};

use super::late_nodes::REPORT_GRACE;
use super::{credentials, guard};
use crate::args::variables::{
    ACKNOWLEDGED_BY, ADDRESS_MAP, CONFIG, CREDENTIALS_COMMAND, NODES, PASSWORD_FILE, SENTINEL_PASSWORD_FILE,
    TLS_CA, TLS_CERT, TLS_KEY, TLS_SERVER_NAME,
};
use crate::args::{Existing, Inspected, Nodes};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;
use crate::process::signals::Signals;

/// How long the CLI waits before exiting for slow nodes to delete lock keys. Keys that remain expire with
/// their TTL.
pub(crate) const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the URLs of the configured nodes. Fails if there are none.
pub(crate) fn urls(nodes: &Nodes) -> Result<Vec<String>, Failure> {
    let urls = split("--node", &nodes.node)?;
    if urls.is_empty() {
        return Err(Failure::usage(format!(
            "no nodes: name them with --node URL,URL,..., in the variable {NODES}, or as \"nodes\" in the configuration file; to try things out, `quorlock run --testbed` and `quorlock testbed` start local ones"
        )));
    }
    Ok(urls)
}

/// Splits each value, which may list several URLs, and checks and returns all URLs. An error names `origin`,
/// which is the option, the variable or the key.
pub(crate) fn split(origin: &str, lists: &[String]) -> Result<Vec<String>, Failure> {
    let invalid = |error| Failure::usage(format!("{origin}: {error}"));
    let mut urls = Vec::new();
    for list in lists {
        urls.extend(split_urls(list).map_err(invalid)?);
    }
    // Validate the lists together as well, to detect a single URL that was split across two arguments.
    split_urls(&urls.join(" ")).map_err(invalid)?;
    check_urls(&urls).map_err(invalid)?;
    Ok(urls)
}

/// Splits a value of `--replace` into the old and the new URL, and checks both.
pub(crate) fn split_replacement(pair: &str) -> Result<[String; 2], Failure> {
    // Split at the last "=" before the second URL's scheme, because the URLs may contain "=" themselves.
    let separator = pair.rfind("://").and_then(|scheme| pair[..scheme].rfind('='));
    let separator =
        separator.ok_or_else(|| Failure::usage("--replace takes two URLs: redis://OLD=redis://NEW"))?;
    let urls = [&pair[..separator], &pair[separator + 1..]].map(str::to_owned);
    check_urls(&urls).map_err(|error| Failure::usage(format!("--replace: {error}")))?;
    Ok(urls)
}

/// Parses the values of `--address-map`, each of which may list several entries.
pub(crate) fn address_map<'a>(lists: impl Iterator<Item = &'a str>) -> Result<AddressMap, ConfigError> {
    lists.map(bare).collect::<Vec<_>>().join(",").parse()
}

/// Returns whether a list of URLs contains a password.
pub(crate) fn contains_password(list: &str) -> bool {
    let Ok(urls) = split_urls(list) else {
        // A malformed list can contain a password too, so fall back to a conservative guess.
        return list.contains('@') || list.to_lowercase().contains("pass");
    };
    urls.iter()
        .flat_map(|url| url::Url::parse(url))
        .any(|url| has_password(&url))
}

fn has_password(url: &url::Url) -> bool {
    url.password().is_some()
        || url
            .query_pairs()
            .any(|(name, _)| matches!(&*name, "password" | "pass" | "sentinelPassword"))
}

/// Returns whether the nodes that satisfy `is_counted` form a quorum in every partition.
pub(crate) fn have_quorums(partitions: &[Vec<NodeStatus>], is_counted: impl Fn(&NodeStatus) -> bool) -> bool {
    partitions
        .iter()
        .all(|nodes| nodes.iter().filter(|node| is_counted(node)).count() >= quorum(nodes.len()))
}

/// Returns a client builder for the nodes at `urls`, with the connection options applied.
pub(crate) fn builder(nodes: &Nodes, urls: &[String]) -> Result<RedlockBuilder, Failure> {
    Ok(builder_of(nodes, configs(nodes, urls)?))
}

/// Returns one configuration per node. In a Redis Cluster, hash slots act as the nodes: its URL expands to three slots for each
/// partition.
pub(crate) fn each(nodes: &Nodes, urls: &[String]) -> Result<Vec<NodeConfig>, Failure> {
    Ok(configs(nodes, urls)?.iter().flat_map(NodeConfig::nodes).collect())
}

/// As [`builder`], for node URLs that have already been parsed.
pub(crate) fn builder_of(nodes: &Nodes, configs: Vec<NodeConfig>) -> RedlockBuilder {
    let mut builder = Redlock::builder();
    // Without `--no-restart-guard`, leave the setting alone, so that a node URL can still disable the restart guard.
    if nodes.no_restart_guard {
        builder = builder.restart_guard(false);
    }
    for config in configs {
        builder = builder.node(config);
    }
    builder
        .follow_changes(nodes.follow_changes)
        .connect_timeout(nodes.connect_timeout)
        // Only the commands with `--accept-eviction` advise it. A command that inspects locks has no such
        // option, because it would then call an evicted lock free while its holder runs.
        .eviction_advice(None)
        // An operator wants to hear of a replica at once. Only the commands of a job wait for such a state.
        .passing_states_within(Some(Duration::ZERO))
}

/// Parses node URLs, and applies the options for TLS, addresses, replica acknowledgements and passwords to each node.
pub(crate) fn configs(nodes: &Nodes, urls: &[String]) -> Result<Vec<NodeConfig>, Failure> {
    let providers = credentials::providers(nodes);
    let address_map = address_map(nodes.address_map.iter().map(String::as_str)).map_err(Failure::usage)?;
    let mut configs = Vec::with_capacity(urls.len());
    for url in urls {
        let mut config = with_tls(nodes, NodeConfig::from_url(url).map_err(Failure::usage)?)?;
        if let Some(replicas) = nodes.acknowledged_by {
            config = config.acknowledged_by(replicas, nodes.acknowledged_within);
        }
        if let Some(provider) = &providers.of_nodes {
            config = config.with_credentials(provider.clone());
        }
        if let Some(provider) = &providers.of_sentinels {
            config = config.with_sentinel_credentials(provider.clone());
        }
        configs.push(config.with_address_map(address_map.clone()));
    }
    Ok(configs)
}

/// As [`builder`], for subcommands that work on existing locks and clients. Also sets the key prefix.
pub(crate) fn builder_for(existing: &Existing) -> Result<RedlockBuilder, Failure> {
    let builder = builder(&existing.nodes, &urls(&existing.nodes)?)?;
    Ok(builder.key_prefix(&existing.key_prefix))
}

/// Connects as an observer: a client that inspects locks but acquires none. Succeeds even without a quorum.
/// `resource` is the lock to inspect, or `None` for all locks.
pub(crate) async fn observe_nodes(inspected: &Inspected, resource: Option<&str>) -> Result<Redlock, Failure> {
    connect_to_any(inspector(inspected, resource)?, REPORT_GRACE).await
}

/// Returns the builder of an observer that knows the clients' guard window.
pub(crate) fn inspector(inspected: &Inspected, resource: Option<&str>) -> Result<RedlockBuilder, Failure> {
    let mut builder = observer(&inspected.existing, resource)?;
    if let Some(window) = inspected.guard_window {
        builder = builder.guard_window(window);
    }
    Ok(builder)
}

/// Connects to a quorum of nodes, and waits up to `grace` for the others. See `late_nodes.rs` for the times.
pub(crate) async fn connect(builder: RedlockBuilder, grace: Duration) -> Result<Redlock, Failure> {
    let connected = builder.connect_grace(grace).connect().await;
    connected.map_err(|error| not_connected(&error))
}

/// As [`connect`], but keeps the nodes that are up, and returns the connection error beside the client.
pub(crate) async fn connect_despite_errors(
    builder: RedlockBuilder,
    grace: Duration,
) -> Result<(Redlock, Option<ConnectError>), Failure> {
    let connected = builder.connect_grace(grace).connect_without_quorum().await;
    connected.map_err(|error| not_connected(&error))
}

/// As [`connect`], but succeeds without a quorum of reachable nodes. Configuration errors still fail.
pub(crate) async fn connect_to_any(builder: RedlockBuilder, grace: Duration) -> Result<Redlock, Failure> {
    let (redlock, error) = connect_despite_errors(builder, grace).await?;
    match error {
        None | Some(ConnectError::NoQuorum { .. }) => Ok(redlock),
        Some(error) => Err(not_connected(&error)),
    }
}

/// Connects to a quorum of nodes as an observer, and waits up to `grace` for the others. A node that is still not connected is no
/// error here; later requests to that node report the fault. `resource` is the lock to inspect, or `None` for all locks.
pub(crate) async fn connect_to_all(
    existing: &Existing,
    resource: Option<&str>,
    grace: Duration,
) -> Result<Redlock, Failure> {
    connect(observer(existing, resource)?, grace).await
}

fn observer(existing: &Existing, resource: Option<&str>) -> Result<RedlockBuilder, Failure> {
    Ok(builder_for(existing)?.observe().for_resources(resource))
}

#[cfg(feature = "_tls")]
fn with_tls(nodes: &Nodes, config: NodeConfig) -> Result<NodeConfig, Failure> {
    use quorlock::TlsOptions;
    use quorlock::cli::variables_at_fault;

    use crate::args::origins;

    if nodes.tls_cert.is_some() != nodes.tls_key.is_some() {
        let given = origins::of(if nodes.tls_cert.is_some() {
            TLS_CERT
        } else {
            TLS_KEY
        });
        return Err(Failure::usage(format!(
            "a client certificate needs --tls-cert and --tls-key, but only {given} is given"
        )));
    }
    if nodes.tls_ca.is_none() && nodes.tls_cert.is_none() && nodes.tls_server_name.is_none() {
        return Ok(config);
    }
    // All nodes share these options, and with them the last good files.
    static OPTIONS: std::sync::OnceLock<TlsOptions> = std::sync::OnceLock::new();
    let options = OPTIONS.get_or_init(|| {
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
        options
    });
    config.with_tls(options).map_err(|error| {
        let places = Vec::from_iter(variables_at_fault(options, &error).into_iter().map(origins::of));
        if places.is_empty() {
            return Failure::usage(error);
        }
        Failure::usage(format!("{} cannot be used: {error}", places.join(" and ")))
    })
}

#[cfg(not(feature = "_tls"))]
fn with_tls(_: &Nodes, config: NodeConfig) -> Result<NodeConfig, Failure> {
    Ok(config)
}

/// Converts a connection error into a CLI failure with the matching exit code.
pub(crate) fn not_connected(error: &ConnectError) -> Failure {
    let code = match error {
        ConnectError::Config(_) => exit::USAGE,
        ConnectError::Misconfigured(_) | ConnectError::OtherNodes(_) => exit::MISCONFIGURED,
        ConnectError::NoRuntime => exit::SYSTEM,
        _ => exit::NO_QUORUM,
    };
    Failure::new(code, error.to_string())
}

/// Returns the warnings about a node's server settings if the node is up, and otherwise the reason why it is
/// not.
pub(crate) fn warnings(state: NodeState) -> Result<Vec<Warning>, Fault> {
    match state {
        NodeState::Up { warnings } => Ok(warnings),
        NodeState::Down(fault) => Err(fault),
        _ => Err(Fault::Disconnected {
            reason: "no answer yet".into(),
        }),
    }
}

/// Merges identical warnings from the hash slots that act as nodes in a Redis Cluster into one line with a count. One server may
/// have many such slots, which would all repeat the same warning.
pub(crate) fn merge_slot_warnings<'a>(warnings: impl Iterator<Item = &'a Warning>) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for warning in warnings {
        *counts.entry(&warning.text).or_default() += 1;
    }
    counts
        .into_iter()
        .map(|(warning, slots)| {
            format!("the servers of {slots} cluster slots (`quorlock doctor` names them): {warning}")
        })
        .collect()
}

/// Returns the nodes that may have lost lock keys, each with the reason. These nodes grant no locks until the
/// lost keys would have expired, or until they are admitted to a pinned set.
pub(crate) fn forgetful(redlock: &Redlock) -> Vec<(Arc<str>, Fault)> {
    redlock
        .nodes()
        .into_iter()
        .filter_map(|node| Some((node.name, node.left_out.filter(may_have_lost_keys)?)))
        .collect()
}

/// Returns whether the fault means that the node may have lost keys: through a restart, eviction or
/// replacement. In a pinned set, `NoMember` hides the restart guard of an emptied node.
pub(crate) fn may_have_lost_keys(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Restarted { .. } | Fault::Evicted { .. } | Fault::Replaced { .. } | Fault::NoMember
    )
}

/// Prints one warning that lists the nodes that may have lost lock keys. Prints nothing if there are none.
pub(crate) fn warn_of_lost_keys(redlock: &Redlock, forgetful: &[(Arc<str>, Fault)], report: &Report) {
    if forgetful.is_empty() {
        return;
    }
    let causes = causes(forgetful.iter().map(|(node, fault)| (&**node, fault)));
    let advice = guard::advice(
        forgetful.iter().map(|(_, fault)| fault),
        redlock.were_nodes_used(),
        redlock.prefix_of_keys(),
    );
    report.event(&Event::Log {
        weight: EventLevel::Warning,
        text: &format!("{causes}so some nodes may have forgotten locks{advice}"),
    });
}

/// Shuts the client down, waiting up to `limit` for the nodes to delete its remaining lock keys.
pub(crate) async fn clean_up(redlock: &Redlock, limit: Duration) {
    if !redlock.shutdown_within(limit).await {
        tracing::debug!(
            "some nodes did not confirm the deletion of the lock's key within {limit:?}; the key will expire there at the end of its TTL"
        );
    }
}

/// Returns the environment changes that make a child `quorlock` use the testbed at `urls` instead of the
/// configured nodes. `None` removes a variable: a testbed has no TLS and no password, and must not be sent
/// the password of the real nodes.
pub(crate) fn testbed_variables(urls: &str) -> [(&'static str, Option<&str>); 11] {
    [
        (NODES, Some(urls)),
        (ADDRESS_MAP, None),
        (PASSWORD_FILE, None),
        (SENTINEL_PASSWORD_FILE, None),
        (CREDENTIALS_COMMAND, None),
        (ACKNOWLEDGED_BY, None),
        (TLS_CA, None),
        (TLS_CERT, None),
        (TLS_KEY, None),
        (TLS_SERVER_NAME, None),
        (CONFIG, Some("/dev/null")),
    ]
}

/// Starts a testbed (temporary local Redis servers), runs `work` on it, and shuts it down. A signal during
/// start-up aborts the start without running `work`.
pub(crate) async fn with_testbed(
    builder: TestbedBuilder,
    signals: &mut Signals,
    work: impl AsyncFnOnce(&Testbed, &mut Signals) -> Result<End, Failure>,
) -> Result<End, Failure> {
    let testbed = match signals.or(start_testbed(builder)).await {
        Ok(testbed) => testbed?,
        Err(signal) => return Ok(End::by(signal)),
    };
    let end = work(&testbed, signals).await;
    testbed.shutdown().await;
    end
}

async fn start_testbed(builder: TestbedBuilder) -> Result<Testbed, Failure> {
    builder.start().await.map_err(|error| {
        let code = match error {
            TestbedError::NoNodes | TestbedError::TooManyServers { .. } => exit::USAGE,
            _ => exit::NO_QUORUM,
        };
        Failure::new(code, format!("testbed: {error}"))
    })
}
