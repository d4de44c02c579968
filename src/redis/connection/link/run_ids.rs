//! Which server belongs to which node. No server may be two nodes, because it would vote twice (R1).
//!
//! If host names are exchanged, each node asks for a server that another node has, and none could move first. So the nodes of such a
//! cycle all give up their servers, and then connect again (T9).

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use crate::node::Unfit;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::timeouts::EXCHANGE_PERIOD;
use crate::sys::changes::ChangeCount;
use crate::sys::mutex::lock;

/// The run ID of the server behind each node, by node number. It detects two addresses that lead to one server, which
/// would otherwise vote twice.
#[derive(Debug, Default)]
pub(crate) struct RunIds {
    entries: Mutex<HashMap<usize, Entry>>,
    exchanges: ChangeCount,
}

#[derive(Debug)]
struct Entry {
    name: Arc<str>,
    run_id: Arc<str>,
    incarnation: IncarnationId,
    server_use: ServerUse,
}

/// Whether a node keeps its server, or exchanges that server with another node.
#[derive(Debug)]
enum ServerUse {
    Held,
    /// At this time, the node's name led to the server with this run ID, which another node has.
    Wants(Arc<str>, Instant),
    /// The node is part of an exchange, in which it gets this incarnation. Its votes still count.
    MustGiveUp(IncarnationId),
    /// The node's votes are void, so another node may take the server.
    GivenUp(IncarnationId),
}

impl RunIds {
    /// Fails if the server with this run ID already belongs to a node other than `node`.
    pub(crate) fn check(&self, node: usize, run_id: &Arc<str>) -> Result<(), Unfit> {
        self.reject_duplicate(&mut lock(&self.entries), node, run_id)
    }

    /// Records the server behind `node`, replacing the previous one. Fails if the server already belongs to another
    /// node.
    pub(crate) fn enter(
        &self,
        node: usize,
        name: &Arc<str>,
        run_id: &Arc<str>,
        incarnation: IncarnationId,
    ) -> Result<(), Unfit> {
        let mut entries = lock(&self.entries);
        self.reject_duplicate(&mut entries, node, run_id)?;
        entries.insert(
            node,
            Entry {
                name: name.clone(),
                run_id: run_id.clone(),
                incarnation,
                server_use: ServerUse::Held,
            },
        );
        Ok(())
    }

    /// Forgets the server of a node that has left the set.
    pub(crate) fn remove(&self, node: usize) {
        lock(&self.entries).remove(&node);
    }

    /// Returns whether another node, on a different server, has the same incarnation. Then this server's data is a copy of that
    /// server's, or the other entry is stale.
    ///
    /// The same server under two addresses is not a copy: `check` rejects it, and its incarnation need not be replaced.
    pub(crate) fn is_taken(&self, node: usize, run_id: &Arc<str>, incarnation: IncarnationId) -> bool {
        let entries = lock(&self.entries);
        let mut others = entries.iter().filter(|(number, _)| **number != node);
        others.any(|(_, entry)| entry.incarnation == incarnation && entry.run_id != *run_id)
    }

    /// Completes once `node` must give up its server, because names were exchanged. Cancel safe.
    pub(crate) async fn until_exchanged(&self, node: usize) {
        loop {
            let seen = self.exchanges.count();
            if let Some(Entry {
                server_use: ServerUse::MustGiveUp(_),
                ..
            }) = lock(&self.entries).get(&node)
            {
                return;
            }
            self.exchanges.after(seen).await;
        }
    }

    /// Frees the server of a node that is part of an exchange. The node's votes must be void.
    pub(crate) fn give_up(&self, node: usize) {
        if let Some(entry) = lock(&self.entries).get_mut(&node)
            && let ServerUse::MustGiveUp(next) = entry.server_use
        {
            entry.server_use = ServerUse::GivenUp(next);
        }
    }

    /// Returns whether `node` gets this incarnation in an exchange. Such a server has been a node all along, and has missed no locks.
    pub(crate) fn is_handed_to(&self, node: usize, incarnation: IncarnationId) -> bool {
        let entries = lock(&self.entries);
        let server_use = entries.get(&node).map(|entry| &entry.server_use);
        matches!(server_use, Some(ServerUse::MustGiveUp(next) | ServerUse::GivenUp(next)) if *next == incarnation)
    }

    fn reject_duplicate(
        &self,
        entries: &mut HashMap<usize, Entry>,
        node: usize,
        run_id: &Arc<str>,
    ) -> Result<(), Unfit> {
        let Some((_, owner)) = owner(entries, run_id).filter(|(number, _)| *number != node) else {
            return Ok(());
        };
        let other = owner.name.clone();
        if let Some(entry) = entries.get_mut(&node)
            && matches!(entry.server_use, ServerUse::Held | ServerUse::Wants(..))
        {
            entry.server_use = ServerUse::Wants(run_id.clone(), Instant::now());
        }
        if let Some(cycle) = cycle(entries, node) {
            for (number, next) in cycle {
                entries
                    .entry(number)
                    .and_modify(|entry| entry.server_use = ServerUse::MustGiveUp(next));
            }
            self.exchanges.add();
        }
        Err(Unfit::Duplicate { other })
    }
}

/// Returns the node that has the server with this run ID. `enter` admits only one, so the map's order has no effect.
fn owner<'a>(entries: &'a HashMap<usize, Entry>, run_id: &str) -> Option<(usize, &'a Entry)> {
    let mut entries = entries.iter().map(|(number, entry)| (*number, entry));
    entries.find(|(_, entry)| *entry.run_id == *run_id && !matches!(entry.server_use, ServerUse::GivenUp(_)))
}

/// Follows each node to the owner of the server that it wants. If that leads back to `first`, returns these nodes, each with the
/// incarnation that it wants.
fn cycle(entries: &HashMap<usize, Entry>, first: usize) -> Option<Vec<(usize, IncarnationId)>> {
    let mut cycle = Vec::new();
    let mut node = first;
    while cycle.len() < entries.len() {
        let (next, owner) = match &entries.get(&node)?.server_use {
            ServerUse::Wants(run_id, at) if at.elapsed() < EXCHANGE_PERIOD => owner(entries, run_id)?,
            _ => return None,
        };
        cycle.push((node, owner.incarnation));
        if next == first {
            return Some(cycle);
        }
        node = next;
    }
    None
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn detects_copied_incarnation() {
        let run_ids = RunIds::default();
        let one = IncarnationId::from(7);
        let other = IncarnationId::from(8);
        let enter = |node, name: &str, id| run_ids.enter(node, &name.into(), &name.into(), id).unwrap();
        enter(0, "a:1", one);
        enter(1, "b:1", other);
        let is_taken = |node, run: &str, id| run_ids.is_taken(node, &run.into(), id);
        assert!(is_taken(1, "b:1", one) && !is_taken(0, "a:1", one));
        assert!(!is_taken(1, "a:1", one), "the same server, not a copy");
        enter(0, "restarted", other);
        assert!(!is_taken(1, "b:1", one));
    }

    #[test]
    fn rejects_duplicate_until_restart() {
        let run_ids = RunIds::default();
        let a: Arc<str> = "a:1".into();
        let b: Arc<str> = "b:1".into();
        let enter = |node, name, run: &str| run_ids.enter(node, name, &run.into(), IncarnationId::from(7));
        enter(0, &a, "run1").unwrap();
        enter(0, &a, "run1").unwrap();
        let duplicate = Unfit::Duplicate { other: a.clone() };
        assert_eq!(enter(1, &b, "run1").unwrap_err(), duplicate);
        assert_eq!(run_ids.check(1, &"run1".into()).unwrap_err(), duplicate);
        enter(0, &a, "run2").unwrap();
        enter(1, &b, "run1").unwrap();
    }

    /// Returns `count` nodes, each of which has the server with its own number.
    fn connected(count: usize) -> RunIds {
        let run_ids = RunIds::default();
        for node in 0..count {
            enter(&run_ids, node, node).unwrap();
        }
        run_ids
    }

    fn enter(run_ids: &RunIds, node: usize, server: usize) -> Result<(), Unfit> {
        let incarnation = IncarnationId::from(server as u128);
        run_ids.enter(node, &"name".into(), &server.to_string().into(), incarnation)
    }

    fn must_give_up(run_ids: &RunIds, node: usize) -> bool {
        run_ids.until_exchanged(node).now_or_never().is_some()
    }

    #[test]
    fn exchanged_server_is_free_only_once_it_is_given_up() {
        for count in [2, 3, 5] {
            let run_ids = connected(count + 1);
            for node in 0..count {
                assert!(!must_give_up(&run_ids, 0), "the cycle is not closed yet");
                enter(&run_ids, node, (node + 1) % count).unwrap_err();
            }
            assert!(!must_give_up(&run_ids, count));
            assert!((0..count).all(|node| must_give_up(&run_ids, node)));
            run_ids.give_up(0);
            for node in 0..count {
                let next = (node + 1) % count;
                if next > 0 {
                    enter(&run_ids, node, next).unwrap_err();
                    run_ids.give_up(next);
                }
                assert!(run_ids.is_handed_to(node, IncarnationId::from(next as u128)));
                enter(&run_ids, node, next).unwrap();
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn old_refusal_closes_no_cycle() {
        let run_ids = connected(2);
        enter(&run_ids, 0, 1).unwrap_err();
        tokio::time::sleep(EXCHANGE_PERIOD).await;
        enter(&run_ids, 1, 0).unwrap_err();
        assert!(!must_give_up(&run_ids, 0) && !must_give_up(&run_ids, 1));
    }
}
