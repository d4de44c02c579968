//! Lists the locks of all partitions, one partition after the other.

use std::sync::Arc;

use futures_util::stream::{self, Stream};

use super::inspection::Inspection;
use super::inspector::Inspector;
use super::listing::Listing;
use crate::node::Fault;

/// The locks of all nodes under a prefix. Returned by [`Redlock::locks`](crate::Redlock::locks).
///
/// A lock whose keys stay on the same nodes during the listing is returned. A lock may be missed if it is acquired, released or
/// repaired meanwhile. It is returned twice if a node fails meanwhile, or resizes its table of keys.
///
/// The listing pauses half of the time, in favour of other clients. In a fast network, it reads about a thousand locks a second.
///
/// A node that fails is no error: locks that only this node has are missing. Read [`faults`](Self::faults) after the last lock.
pub struct Locks {
    partitions: Vec<Listing>,
    /// The partition that is being listed.
    current: usize,
}

impl Locks {
    pub(crate) fn new(inspectors: impl Iterator<Item = Inspector>, pattern: &str, counters: bool) -> Locks {
        let listing = |inspector| Listing::new(inspector, pattern, counters);
        Locks {
            partitions: inspectors.map(listing).collect(),
            current: 0,
        }
    }

    /// Returns the next lock; `None` after the last one.
    ///
    /// # Cancel safety
    /// Cancel safe. If a call is dropped, the next one returns the same lock.
    pub async fn next(&mut self) -> Option<Inspection> {
        loop {
            match self.partitions.get_mut(self.current)?.next().await {
                Some(lock) => return Some(lock),
                None => self.current += 1,
            }
        }
    }

    /// Returns the nodes that could not be listed to the end, and why. Locks that only they have may be missing.
    pub fn faults(&self) -> impl Iterator<Item = (&Arc<str>, &Fault)> {
        self.partitions.iter().flat_map(Listing::faults)
    }

    /// Returns the nodes that have been listed to the end. Once they are a quorum of each [partition](crate::Redlock::partitions), no
    /// lock that was held all the time is missed, unless one of them has lost its data.
    pub fn listed(&self) -> impl Iterator<Item = &Arc<str>> {
        self.partitions.iter().flat_map(Listing::listed)
    }

    /// Turns the list into a stream. Its faults cannot be read then.
    pub fn into_stream(self) -> impl Stream<Item = Inspection> + Send {
        stream::unfold(self, async |mut locks| Some((locks.next().await?, locks)))
    }
}
