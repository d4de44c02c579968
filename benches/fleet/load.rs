//! The loads: which clients want which names, over which network.

use std::fmt;
use std::time::Duration;

use crate::common::network::Network::{self, Loopback, Regions, Zones};

/// The rows of the README.
pub(crate) const PUBLISHED: [Load; 5] = [
    Load::shared(Regions, 16, 2, 16),
    Load::shared(Zones, 16, 2, 16),
    Load::shared(Zones, 16, 2, 512),
    Load::shared(Loopback, 16, 2, 64),
    Load::on_one_thread(64),
];
pub(crate) const CONTENDED: [Load; 11] = [
    Load::shared(Zones, 16, 2, 16),
    Load::shared(Zones, 16, 2, 64),
    Load::shared(Zones, 16, 2, 512),
    Load::shared(Zones, 6, 1, 1),
    Load::shared(Regions, 16, 2, 16),
    Load::shared(Regions, 16, 2, 64),
    Load::shared(Regions, 16, 2, 512),
    Load::shared(Regions, 6, 1, 1),
    Load::shared(Loopback, 16, 2, 16),
    Load::shared(Loopback, 16, 2, 64),
    Load::shared(Loopback, 16, 2, 512),
];
pub(crate) const ONE_SERVER: [Load; 3] = [
    Load::on_one_server(16),
    Load::on_one_server(64),
    Load::on_one_server(512),
];
pub(crate) const ONE_THREAD: [Load; 3] = [
    Load::on_one_thread(16),
    Load::on_one_thread(64),
    Load::on_one_thread(512),
];
pub(crate) const DURABLE: Load = Load {
    masters: Masters::Durable,
    ..CONTENDED[0]
};
pub(crate) const UNCONTENDED: [Load; 3] = [
    Load::uncontended(Zones),
    Load::uncontended(Regions),
    Load::uncontended(Loopback),
];
pub(crate) const FEW_WAITERS: Load = Load::shared(Loopback, 8, 1, 1);
pub(crate) const MANY_WAITERS: Load = Load::shared(Loopback, 256, 1, 1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) network: Network,
    /// They are dealt out among the sites.
    pub(crate) clients: usize,
    /// Of each client.
    pub(crate) tasks: usize,
    /// The number of names from which tasks draw; `None` if each acquire has a new name.
    pub(crate) names: Option<usize>,
    pub(crate) masters: Masters,
    /// Whether the clients share tokio's default runtime, or else a single thread.
    pub(crate) multi_thread: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Masters {
    Five,
    /// Five that sync each write to disk.
    Durable,
    One,
}

impl Load {
    pub(crate) const fn shared(network: Network, clients: usize, tasks: usize, names: usize) -> Load {
        Load {
            network,
            clients,
            tasks,
            names: Some(names),
            masters: Masters::Five,
            multi_thread: true,
        }
    }

    const fn on_one_server(names: usize) -> Load {
        Load {
            masters: Masters::One,
            ..Load::shared(Loopback, 16, 2, names)
        }
    }

    const fn on_one_thread(names: usize) -> Load {
        Load {
            multi_thread: false,
            ..Load::shared(Loopback, 16, 2, names)
        }
    }

    /// One client at each site.
    const fn uncontended(network: Network) -> Load {
        Load {
            names: None,
            ..Load::shared(network, 3, 1, 1)
        }
    }

    /// Returns the retry delay that gives rslock its highest rate. The more rivals a task has, the more attempts split the vote.
    ///
    /// The delays were chosen in steps of about a factor of three. Another delay may lower rslock's waits or its
    /// servers' work. rslock waits for a random number of whole milliseconds below the delay, so with 1 ms it
    /// retries at once.
    pub(crate) fn best_retry_delay(self) -> Duration {
        let tasks = self.tasks_per_name();
        Duration::from_millis(match self.network {
            _ if tasks > 32.0 => 300,
            Regions if tasks > 2.0 => 100,
            Regions if tasks > 1.0 => 30,
            Zones if tasks > 2.0 => 30,
            Zones if tasks > 1.0 => 10,
            Loopback if self.masters != Masters::One && tasks >= 0.5 => 10,
            Loopback if tasks > 1.0 => 3,
            _ => 1,
        })
    }

    pub(crate) fn tasks_per_name(self) -> f64 {
        self.names
            .map_or(0.0, |names| self.all_tasks() as f64 / names as f64)
    }

    pub(crate) fn all_tasks(self) -> usize {
        self.clients * self.tasks
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let masters = match self.masters {
            Masters::Five => "",
            Masters::Durable => ", fsync",
            Masters::One => ", one server",
        };
        let runtime = if self.multi_thread { "" } else { ", one thread" };
        write!(
            f,
            "{}{masters}{runtime}: {}x{}, ",
            self.network.name(),
            self.clients,
            self.tasks
        )?;
        match self.names {
            None => write!(f, "uncontended"),
            Some(1) => write!(f, "one name"),
            Some(names) => write!(f, "{names} names"),
        }
    }
}
