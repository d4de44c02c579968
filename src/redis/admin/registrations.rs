//! Reads the lists of nodes in use, without registering one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fred::clients::Client;
use fred::interfaces::ClientLike;
use fred::types::Value;
use futures_util::future::{FutureExt, TryFutureExt, join_all, try_join_all};
use tokio::time::{Instant, timeout};

use crate::node::Fault;
use crate::options::{CLIENT_SUFFIX, VIEWS_SUFFIX, literal};
use crate::protocol::set::view::{Difference, View};
use crate::redis::config::address_book::AddressBook;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::connection::pubsub::fred_client::{self, command};
use crate::redis::discovery::peer_connections::WitnessLinks;
use crate::redis::discovery::poll::Witnesses;
use crate::redis::discovery::route::Route;
use crate::redis::scripts::LISTS;
use crate::redis::scripts::client_info::{readable, window};
use crate::redis::wire::address::Addresses;
use crate::redis::wire::fault;

/// The name of the connections to witnesses.
const CLIENT_NAME: &str = "quorlock/members";
const SCAN_COUNT: i64 = 1_000;
/// Listing the clients may take this many answer timeouts. `SCAN` walks over all keys, also those of other programs.
const LISTING: u32 = 12;

/// The lists of nodes that clients use, as far as the queried nodes know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Registrations {
    /// One entry for each set of addresses. With several in one partition, clients use different nodes, or different names for the same nodes.
    pub lists: Vec<NodeList>,
    /// Whether two of the lists have different nodes. Clients of the later one get no locks.
    pub has_conflict: bool,
    /// Nodes that could not be queried, and why.
    pub faults: Vec<(Arc<str>, Fault)>,
    /// Nodes that did not list their clients, and why: mostly, the user lacks the right `+scan`.
    pub unlisted: Vec<(Arc<str>, Fault)>,
}

/// A list of nodes that clients use.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeList {
    /// The addresses in the list, as its clients write them.
    pub nodes: Vec<Arc<str>>,
    /// The number of its [partition](crate::docs::deployments#partitions), from zero.
    pub partition: usize,
    /// How long the list counts as in use, unless a client confirms it again.
    pub remaining: Duration,
    /// The queried nodes that know of it.
    pub registered_on: Vec<Arc<str>>,
    /// The clients that use it: executable, host, process id. [`unlisted`](Registrations::unlisted) nodes contribute none.
    pub clients: Vec<Arc<str>>,
    /// The guard window of each of these clients, in the same order. `None` for a client that is anonymous or of version 0.2.0. That
    /// version ignores a window that the nodes store.
    pub windows: Vec<Option<Duration>>,
}

/// A client's list, its description for people, and its guard window.
type Described = (View, String, Option<Duration>);

struct Known {
    lists: Vec<(View, Duration)>,
    clients: Result<Vec<Described>, Fault>,
}

#[derive(Default)]
struct Merged {
    remaining: Duration,
    registered_on: BTreeSet<Arc<str>>,
    clients: BTreeMap<Arc<str>, Option<Duration>>,
    /// The list's views, as the nodes store them. Some may name fewer incarnations than others.
    views: Vec<View>,
}

/// Queries the nodes of all partitions.
pub(crate) async fn registrations(
    books: &[AddressBook],
    prefix: &str,
    answer_timeout: Duration,
) -> Registrations {
    let mut nodes = books.iter().flat_map(|book| &book.own);
    let cluster = nodes
        .find(|node| node.is_on_cluster())
        .map(|node| WitnessLinks::new(node, CLIENT_NAME));
    let asked = books.iter().map(|book| {
        join_all(book.own.iter().map(|config| {
            ask(config, cluster.as_ref(), prefix, answer_timeout)
                .map(|answer| (config.name().clone(), answer))
        }))
    });
    let mut found = Registrations::default();
    for (partition, answers) in join_all(asked).await.into_iter().enumerate() {
        add(&mut found, partition, answers);
    }
    found
}

/// Adds the answers of one partition's nodes.
fn add(found: &mut Registrations, partition: usize, answers: Vec<(Arc<str>, Result<Known, Fault>)>) {
    let mut lists: BTreeMap<Vec<Arc<str>>, Merged> = BTreeMap::new();
    for (name, answer) in answers {
        match answer {
            Ok(known) => {
                for (view, remaining) in known.lists {
                    let list = lists.entry(view.addresses()).or_default();
                    list.remaining = remaining.max(list.remaining);
                    list.registered_on.insert(name.clone());
                    list.views.push(view);
                }
                match known.clients {
                    Ok(clients) => {
                        for (view, client, window) in clients {
                            let list = lists.entry(view.addresses()).or_default();
                            list.clients.insert(client.into(), window);
                        }
                    }
                    Err(fault) => found.unlisted.push((name, fault)),
                }
            }
            Err(fault) => found.faults.push((name, fault)),
        }
    }
    let differs = |one: &Merged| lists.values().any(|other| differ(&one.views, &other.views));
    // Once the set has an agreed view, its nodes refuse other lists. Their registrations merely expire.
    let is_agreed = lists
        .values()
        .flat_map(|list| &list.views)
        .any(|view| view.is_agreed);
    found.has_conflict |= !is_agreed && lists.values().any(differs);
    let list = |(nodes, list): (Vec<Arc<str>>, Merged)| NodeList {
        nodes,
        partition,
        remaining: list.remaining,
        registered_on: Vec::from_iter(list.registered_on),
        windows: list.clients.values().copied().collect(),
        clients: list.clients.into_keys().collect(),
    };
    found.lists.extend(lists.into_iter().map(list));
}

/// Returns whether two lists have different nodes, judged by the fullest view of each. A list that appears only in clients'
/// descriptions does not count.
fn differ(one: &[View], other: &[View]) -> bool {
    let fullest = |views: &[View]| views.iter().max_by_key(|view| view.known()).cloned();
    match (fullest(one), fullest(other)) {
        (Some(one), Some(other)) => one.compare(&other) == Difference::OtherNodes,
        _ => false,
    }
}

async fn ask(
    config: &NodeConfig,
    cluster: Option<&Arc<WitnessLinks>>,
    prefix: &str,
    answer_timeout: Duration,
) -> Result<Known, Fault> {
    let prefix = &config.key_prefix(prefix);
    let open = async {
        let witnesses = Witnesses::of(config, CLIENT_NAME, cluster);
        let route = Route::find(config, &Addresses::new(config.config()), witnesses.as_ref()).await?;
        let client = fred_client::client(route.for_fred(), answer_timeout);
        Ok((fred_client::start(&client).await?, client))
    };
    let (mut task, client) = in_time(answer_timeout, open).await?;
    tokio::select! {
        biased;
        known = read(&client, prefix, answer_timeout) => known,
        fault = task.ended() => Err(fault),
    }
}

async fn in_time<T>(limit: Duration, answer: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    let late = |_| Err(fault::disconnected("no answer in time".into()));
    timeout(limit, answer).await.unwrap_or_else(late)
}

async fn read(client: &Client, prefix: &str, answer_timeout: Duration) -> Result<Known, Fault> {
    let key = format!("{prefix}{VIEWS_SUFFIX}");
    let answer = in_time(answer_timeout, fred_client::run(client, LISTS, key.clone())).await?;
    let entries = answer
        .convert::<Vec<String>>()
        .map_err(|error| fred_client::refusal(&error))?;
    let list = |entry: &[String]| {
        let remaining = entry[1].parse().map(Duration::from_millis).ok()?;
        Some((entry[0].parse().ok()?, remaining))
    };
    let lists: Option<_> = entries.chunks_exact(2).map(list).collect();
    Ok(Known {
        lists: lists.ok_or_else(|| fault::unknown_format(&key))?,
        clients: clients(client, prefix, answer_timeout).await,
    })
}

/// Returns the registered clients.
async fn clients(client: &Client, prefix: &str, answer_timeout: Duration) -> Result<Vec<Described>, Fault> {
    let refusal = |error| fred_client::refusal(&error);
    let pattern = format!("{}*{CLIENT_SUFFIX}", literal(prefix));
    let mut found = Vec::new();
    let mut cursor = "0".to_owned();
    let (since, longest) = (Instant::now(), answer_timeout.saturating_mul(LISTING));
    while since.elapsed() < longest {
        let args = vec![
            Value::from(cursor),
            Value::from_static_str("MATCH"),
            Value::from(&*pattern),
            Value::from_static_str("COUNT"),
            Value::Integer(SCAN_COUNT),
        ];
        let scan = client.custom(command("SCAN"), args).map_err(refusal);
        let answer: Value = in_time(answer_timeout, scan).await.map_err(fault::of_scan)?;
        let (next, keys): (String, Vec<String>) = answer.convert().map_err(refusal)?;
        let get = |key| client.custom(command("GET"), vec![Value::from(key)]);
        let all = try_join_all(keys.into_iter().map(get)).map_err(refusal);
        let descriptions: Vec<Option<String>> = in_time(answer_timeout, all).await?;
        found.extend(
            descriptions
                .iter()
                .flatten()
                .filter_map(|description| parse(description)),
        );
        if next == "0" {
            return Ok(found);
        }
        cursor = next;
    }
    let longest = humantime::format_duration(longest);
    let message = format!("too many keys to scan within {longest}: allow a longer connect timeout");
    Err(Fault::Server {
        message: message.into(),
    })
}

/// Reads a client's list and description. `None` if they are damaged.
fn parse(description: &str) -> Option<Described> {
    let (_, rest) = description.split_once(' ')?;
    let (client, view) = rest.split_once(' ')?;
    Some((view.parse().ok()?, readable(client), window(client)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::set::incarnation::IncarnationId;

    #[test]
    fn lists_differ_by_what_is_known_of_their_nodes() {
        let views = |texts: &[&str]| {
            let view = |text: &&str| {
                let members = text.split(' ').map(|member| {
                    let (id, address) = member.split_once('@').unwrap();
                    (id.parse::<u128>().ok().map(IncarnationId::from), address.into())
                });
                View::new(members)
            };
            texts.iter().map(view).collect::<Vec<_>>()
        };
        for (one, other, expected) in [
            (&["1@a 2@b 3@c"][..], &["1@x 2@y 3@z"][..], false),
            (&["1@a 2@b 3@c"], &["1@a 2@b 4@d"], true),
            // A client that never reached c may mean d.
            (&["1@a 2@b ?@c"], &["1@a 2@b 4@d"], false),
            (&["1@a 2@b ?@c", "1@a 2@b 3@c"], &["1@a 2@b 4@d"], true),
            (&["1@a"], &["2@b"], true),
            (&["1@a"], &[], false),
        ] {
            let (one, other) = (views(one), views(other));
            assert_eq!(differ(&one, &other), expected, "{one:?} {other:?}");
            assert_eq!(differ(&other, &one), expected, "{one:?} {other:?}");
        }
    }

    #[test]
    fn clients_are_read_as_they_tell_of_themselves() {
        let (view, client, _) = parse("1700000000000 worker%20on%20a%20(pid%201) ?@b:1 ?@a:1").unwrap();
        assert_eq!(client, "worker on a (pid 1)");
        assert_eq!(view.addresses(), [Arc::from("a:1"), Arc::from("b:1")]);
        for damaged in ["", "1", "1 who", "1 who damaged"] {
            assert!(parse(damaged).is_none(), "{damaged}");
        }
    }
}
