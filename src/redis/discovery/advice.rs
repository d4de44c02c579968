//! The advice in discovery's errors, and the naming of the server that is at fault.
//!
//! A fault's reason ends with its advice, behind a fixed separator, so that `doctor` can show the two apart. All advice
//! must be safe in a network partition: a server that looks dead from here may be on a side that still grants locks.

use crate::node::Fault;
use crate::protocol::set::poll::Master;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::address::{HostAndPort, shown};

const SEPARATOR: &str = ". What to do: ";

pub(super) const UNREACHABLE: &str = "Start a server that is down. If it is up, but not reachable at its announced address, correct what it \
                                      announces, or give --address-map ANNOUNCED=REACHABLE";
pub(super) const REPLACED_SENTINELS: &str = "A replaced sentinel counts until the others forget it: only if it is stopped for good, and not just cut \
                                             off, run SENTINEL RESET NAME on each remaining sentinel, 30 s apart, while all of those are reachable";
pub(super) const SPELLINGS: &str = "All sentinels must spell the master alike: give them the same host in `sentinel monitor`, and the same \
                                    resolve-hostnames and announce-hostnames";
pub(super) const UNKNOWN_HOST: &str =
    "Set cluster-announce-hostname on every server, or set cluster-preferred-endpoint-type to ip";

/// Appends the pieces of `advice`, if there are any, to a fault's `cause`.
pub(super) fn join(cause: String, advice: &[&str]) -> String {
    if advice.is_empty() {
        return cause;
    }
    format!("{cause}{SEPARATOR}{}", advice.join(". "))
}

/// Splits a fault's message into its cause and its advice. `None` if discovery has given no advice.
pub(crate) fn split(message: &str) -> Option<(&str, &str)> {
    message.split_once(SEPARATOR)
}

/// Adds to a fault of the connection to `master` its address, and who announced that address.
pub(crate) fn at_master(master: &Master, fault: Fault) -> Fault {
    let origin = match &master.announced_by {
        Some(announcer) => format!(" (address announced by {announcer})"),
        None => String::new(),
    };
    match fault {
        Fault::Disconnected { reason } => Fault::disconnected(join(
            format!("its master {master}: {reason}{origin}"),
            &[UNREACHABLE],
        )),
        other => at_server(&format!("its master {master}{origin}"), other),
    }
}

/// Names `server` in a fault, if that kind of fault has a text. The kind stays, because it decides the exit code.
pub(super) fn at_server(server: &str, fault: Fault) -> Fault {
    match fault {
        Fault::Tls { reason } => Fault::Tls {
            reason: format!("{server}: {reason}").into(),
        },
        Fault::Protocol { detail } => Fault::protocol(format!("{server}: {detail}")),
        other => other,
    }
}

/// Describes the entry of the address map that applies to `announced`, if any.
pub(super) fn mapping(node: &NodeConfig, announced: &HostAndPort) -> Option<String> {
    let reachable = node.reachable(announced);
    (reachable != announced).then(|| format!("{} is mapped to {}", shown(announced), shown(reachable)))
}

/// Says in a failure to connect which `mapping` has led to the address: an entry of the address map, or a name's last address.
pub(super) fn at_mapping(mapping: Option<&str>, fault: Fault) -> Fault {
    match (mapping, fault) {
        (Some(mapping), Fault::Disconnected { reason }) => {
            Fault::disconnected(format!("{mapping}: {reason}"))
        }
        (Some(mapping), fault @ Fault::Tls { .. }) => at_server(mapping, fault),
        (_, fault) => fault,
    }
}
