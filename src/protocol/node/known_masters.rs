//! Decides which address of a standalone server's host name a client uses, and when the name gets no vote
//! because it leads to several masters (R7). `src/redis/connection/one_master.rs` asks the addresses.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::fault::Unfit;

/// What a client has found at one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AddressReport {
    /// A server with this run ID, which could be the node.
    Master(Arc<str>),
    /// Nothing on which a client with these settings could take a lock, such as a replica or a closed port.
    NoMaster,
    /// The address has not told which of the two it is.
    Silent,
}

/// What a client remembers of one host name between its connection attempts.
#[derive(Default)]
pub(crate) struct KnownMasters {
    /// The run ID of the latest connection's server.
    last_server: Option<Arc<str>>,
    /// The run IDs of the masters for which the name is refused; otherwise empty. A refused client keeps
    /// trying, and would get through as soon as one master stalls, if it forgot them.
    rivals: BTreeMap<SocketAddr, Arc<str>>,
    silent: BTreeSet<SocketAddr>,
}

impl KnownMasters {
    pub(crate) fn record_server(&mut self, run_id: &Arc<str>) {
        self.last_server = Some(run_id.clone());
    }

    pub(crate) fn is_refused(&self) -> bool {
        !self.rivals.is_empty()
    }

    /// Returns whether the client may use this server whatever the other addresses report. That is as safe as
    /// a connection that has stayed open, and keeps the leases while DNS lists a further master.
    pub(crate) fn is_last_server(&self, report: &AddressReport) -> bool {
        matches!(report, AddressReport::Master(run_id) if self.last_server.as_ref() == Some(run_id))
            && !self.is_refused()
    }

    /// Forgets the addresses that the name has lost.
    pub(crate) fn keep_only(&mut self, listed: &[SocketAddr]) {
        self.silent.retain(|address| listed.contains(address));
        self.rivals.retain(|address, _| listed.contains(address));
        if !are_different(&self.rivals) {
            self.rivals.clear();
        }
    }

    /// Returns those of the `listed` addresses that a client must compare before it connects to `peer`.
    ///
    /// The other IP family is left out, so that `localhost` costs no further connection. But a refused
    /// client alternates between the families, and must not get through by that.
    pub(crate) fn to_compare(&self, listed: &[SocketAddr], peer: SocketAddr) -> BTreeSet<SocketAddr> {
        let is_compared =
            |address: &SocketAddr| address.is_ipv6() == peer.is_ipv6() || self.rivals.contains_key(address);
        listed.iter().copied().filter(is_compared).collect()
    }

    /// Returns the addresses that may have another master than the one that the client is connected to.
    pub(crate) fn in_doubt(&self) -> BTreeSet<SocketAddr> {
        self.silent.iter().chain(self.rivals.keys()).copied().collect()
    }

    /// Records the reports, and returns the addresses of the only master, if there is any master.
    pub(crate) fn only_master(
        &mut self,
        reports: impl IntoIterator<Item = (SocketAddr, AddressReport)>,
    ) -> Result<BTreeSet<SocketAddr>, Unfit> {
        let mut masters = std::mem::take(&mut self.rivals);
        for (address, report) in reports {
            self.silent.remove(&address);
            match report {
                AddressReport::Master(run_id) => _ = masters.insert(address, run_id),
                AddressReport::NoMaster => _ = masters.remove(&address),
                AddressReport::Silent => _ = self.silent.insert(address),
            }
        }
        if !are_different(&masters) {
            return Ok(masters.into_keys().collect());
        }
        let addresses = masters.keys().copied().collect();
        self.rivals = masters;
        Err(Unfit::SeveralMasters { addresses })
    }
}

fn are_different(masters: &BTreeMap<SocketAddr, Arc<str>>) -> bool {
    masters.values().min() != masters.values().max()
}

#[cfg(test)]
mod tests {
    use super::AddressReport::{NoMaster, Silent};
    use super::*;

    fn at(number: u8) -> SocketAddr {
        ([10, 0, 0, number], 7).into()
    }

    fn at_ipv6(number: u16) -> SocketAddr {
        ([0xfd00, 0, 0, 0, 0, 0, 0, number], 7).into()
    }

    fn master(run_id: &str) -> AddressReport {
        AddressReport::Master(run_id.into())
    }

    fn refused() -> KnownMasters {
        let mut known = KnownMasters::default();
        known.record_server(&"a".into());
        known
            .only_master([(at(1), master("a")), (at(2), master("b"))])
            .unwrap_err();
        known
    }

    #[test]
    fn a_refusal_lasts_until_a_master_is_known_to_be_gone() {
        for (second, expected) in [
            (master("b"), None),
            (Silent, None),
            (NoMaster, Some(vec![at(1)])),
            (master("a"), Some(vec![at(1), at(2)])),
        ] {
            let found = refused().only_master([(at(1), master("a")), (at(2), second.clone())]);
            assert_eq!(found.ok().map(Vec::from_iter), expected, "{second:?}");
        }
    }

    #[test]
    fn the_last_server_is_no_way_around_a_refusal() {
        let mut known = refused();
        assert!(!known.is_last_server(&master("a")));
        known.keep_only(&[at(1)]);
        assert!(known.is_last_server(&master("a")));
        assert!(!known.is_last_server(&master("b")));
    }

    #[test]
    fn the_other_family_is_compared_only_after_a_refusal() {
        let listed = [at_ipv6(1), at(1), at(1), at(2)];
        let compared = |known: KnownMasters, peer| Vec::from_iter(known.to_compare(&listed, peer));
        assert_eq!(compared(KnownMasters::default(), at_ipv6(1)), [at_ipv6(1)]);
        assert_eq!(compared(KnownMasters::default(), at(2)), [at(1), at(2)]);
        assert_eq!(compared(refused(), at_ipv6(1)), [at(1), at(2), at_ipv6(1)]);
    }
}
