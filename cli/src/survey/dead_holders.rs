//! Finds the holders that may have died and left keys that outlast the guard window (H11).

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::cli::{InspectionExt, RedlockExt};
use quorlock::node::OwnerToken;
use quorlock::{ClientId, Inspection, Redlock};

use crate::connect::locking::LIBRARY_DEFAULT_GUARD_WINDOW;

/// The name of this finding among the `leaks` of `locks --leaked --json`.
pub(crate) const LEAK_NAME: &str = "holder_may_be_dead";

/// Returns the longer of the guard window that the nodes store and the one that the operator has `given`.
pub(crate) fn known_window(redlock: &Redlock, given: Option<Duration>) -> Option<Duration> {
    redlock.guard_window().max(given)
}

/// Looks up the clients of locks, and remembers the answers, because a dead worker may have many locks.
pub(crate) struct DeadHolders<'a> {
    redlock: &'a Redlock,
    given_window: Option<Duration>,
    /// A client sends heartbeats only to the partitions that it uses. So an answer holds for one partition,
    /// which its first node names here.
    is_missing: HashMap<(Arc<str>, ClientId), bool>,
}

impl<'a> DeadHolders<'a> {
    pub(crate) fn new(redlock: &'a Redlock, given_window: Option<Duration>) -> DeadHolders<'a> {
        DeadHolders {
            redlock,
            given_window,
            is_missing: HashMap::new(),
        }
    }

    /// Says which of the lock's holders may be dead. `None` if nothing suggests that.
    pub(crate) async fn finding(&mut self, lock: &Inspection) -> Option<String> {
        let redlock = self.redlock;
        let window = known_window(redlock, self.given_window).unwrap_or(LIBRARY_DEFAULT_GUARD_WINDOW);
        let owners = lock.owners_outlasting(window);
        let clients = BTreeSet::from_iter(owners.iter().filter_map(OwnerToken::client));
        let partition = &lock.nodes.first()?.node;
        let key = |client: ClientId| (partition.clone(), client);

        let unknown = clients
            .iter()
            .filter(|client| !self.is_missing.contains_key(&key(**client)));
        let lookups = unknown.map(|&client| async move {
            (
                key(client),
                redlock.is_client_missing(&lock.resource, client).await,
            )
        });
        let answers = join_all(lookups).await;
        self.is_missing.extend(answers);

        let missing = clients
            .into_iter()
            .filter(|client| self.is_missing[&key(*client)]);
        match &Vec::from_iter(missing.map(|client| client.to_string()))[..] {
            [] => None,
            [only] => Some(format!("client {only} may be dead: its heartbeats have stopped")),
            several => Some(format!(
                "clients {} may be dead: their heartbeats have stopped",
                several.join(", ")
            )),
        }
    }

    /// Says what to do about a finding.
    pub(crate) fn advice(&self) -> String {
        // A client whose window exceeds five minutes deletes its key when it ends, even in a minimum hold
        // (M4).
        let doubt = match known_window(self.redlock, self.given_window) {
            Some(_) => "",
            None => ". Without your clients' --guard-window, a minimum hold can look the same",
        };
        format!(
            "a holder without heartbeats may only have lost its network, and may still be working. If its work has \
             ended, free the lock with `quorlock break --owner` and the token that `quorlock show` prints{doubt}"
        )
    }
}
