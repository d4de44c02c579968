//! What a poll asks for, and what a server's refusal of that question means.

use std::sync::Arc;

use crate::node::{Fault, Unfit};

const SENTINEL_RIGHTS: &str =
    "+sentinel|master +sentinel|myid +sentinel|sentinels +sentinel|get-master-addr-by-name on the sentinels";
const CLUSTER_RIGHTS: &str = "+cluster|slots +cluster|myid";

/// What the client asks each sentinel or cluster server, to find a node's current master.
#[derive(Clone, Debug)]
pub(crate) enum Question {
    /// Asks a sentinel for the master that it monitors under this name.
    Service(Arc<str>),
    /// Asks a cluster server for the master of this hash slot.
    Slot(u16),
}

impl Question {
    /// Turns the error of a sentinel or cluster server into the fault that names the misconfiguration. For example, a
    /// sentinel has its own credentials, so its authentication error must not look like the master's.
    pub(crate) fn explain(&self, fault: Fault) -> Fault {
        match (self, fault) {
            (Question::Service(_), Fault::Auth { .. }) => Fault::Auth {
                code: "at a sentinel: check sentinelUsername and sentinelPassword in the URL, or --sentinel-password-file, which replaces that password",
            },
            (Question::Service(_), Fault::NoPermission { .. }) => Fault::NoPermission {
                needs: SENTINEL_RIGHTS,
            },
            (Question::Slot(_), Fault::NoPermission { .. }) => Fault::NoPermission {
                needs: CLUSTER_RIGHTS,
            },
            (Question::Service(name), Fault::Server { message })
                if message.starts_with("ERR No such master") =>
            {
                Fault::Unfit(Unfit::UnknownService { name: name.clone() })
            }
            (Question::Service(_), Fault::Server { message })
                if message.starts_with("ERR unknown command") =>
            {
                Fault::Unfit(Unfit::NoSentinel)
            }
            (Question::Slot(_), Fault::Server { message })
                if message.starts_with("ERR unknown command")
                    || message.contains("cluster support disabled") =>
            {
                Fault::Unfit(Unfit::NoCluster)
            }
            (_, fault) => fault,
        }
    }
}

/// Returns the fault for replies that cannot be parsed.
pub(super) fn malformed() -> Fault {
    Fault::Protocol {
        detail: "an answer that names no master".into(),
    }
}
