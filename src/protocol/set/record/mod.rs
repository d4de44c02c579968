//! The *membership record* that each node stores: the node lists that it has joined, its evictions, and the guard
//! window (M8).
//!
//! A node that is new to a node list lacks that list's locks, however long it has been running. The record preserves
//! when the node joined, so that even a client that has just started can apply the restart guard. The record never
//! expires. Each heartbeat reads it, computes the new value with [`NodeReading::judge`], and writes it back if it has
//! changed. All times are in microseconds of the node's clock.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::incarnation::{IncarnationId, Record};
use super::restart_guard::{Guard, NEVER, Window, after};
use super::view::{Difference, View};

/// The format version at the start of the stored `MembershipRecord`.
const FORMAT: &str = "1";
/// The maximum number of node lists for which a node records when it joined them.
const MAX_LISTS: usize = 16;
/// No release stores a longer guard window. Longer ones are rejected, so that arithmetic on them cannot overflow.
const MAX_WINDOW: Duration = Duration::from_secs(u32::MAX as u64);
/// For this long after a node set is first used, further nodes can join it and skip the restart guard. Clients that start
/// together may reach the nodes in any order.
const FOUNDING_PERIOD: Duration = Duration::from_secs(5);

/// What a node stores about its past: the node lists that it has joined, its evictions, and the guard window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MembershipRecord {
    /// The incarnation when this record was written. If the incarnation has changed, only `window` is kept.
    incarnation: IncarnationId,
    pub(crate) window: Option<Window>,
    /// The server's `evicted_keys` count at the last heartbeat.
    evictions: u64,
    /// When a heartbeat last found that the eviction count had changed, or [`NEVER`].
    evicted: i64,
    lists: Vec<JoinedList>,
}

/// One node list that a node has joined.
#[derive(Clone, Debug, PartialEq, Eq)]
struct JoinedList {
    view: View,
    /// When the node joined the list. [`NEVER`] if the node has missed no lock of this list, and so needs no restart guard.
    at: i64,
    /// When a client was first [ready to take locks](HeartbeatSender::takes_locks) with this node list. `None` if none has
    /// been.
    used: Option<i64>,
}

/// What one heartbeat has read from one node.
#[derive(Clone, Debug)]
pub(crate) struct NodeReading {
    pub(crate) record: Record,
    pub(crate) set_record: Option<MembershipRecord>,
    /// The node's clock, in microseconds.
    pub(crate) now: i64,
    pub(crate) may_evict: bool,
    /// The server's `evicted_keys` count. `None` if the server does not report it.
    pub(crate) evictions: Option<u64>,
}

/// The state of the client that sends a heartbeat.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeartbeatSender<'a> {
    /// The client's node list.
    pub(crate) view: &'a View,
    /// The address at which the client reaches this node.
    pub(crate) address: &'a str,
    /// Whether the client is ready to take locks: it is not a read-only observer, and has found no conflicting node
    /// list, either on all nodes or for long enough on those that it reaches.
    pub(crate) takes_locks: bool,
    /// Whether a change of the node set has admitted this incarnation. The change has ensured that the node lacks no lock (N6).
    pub(crate) is_named: bool,
    /// Whether locks may already be held on this set of nodes, as opposed to a first deployment: some client began to use one of the
    /// nodes [more than a moment ago](NodeReading::is_in_use).
    pub(crate) set_is_in_use: bool,
    /// The length of the restart guard, by this client's settings.
    pub(crate) guard: Duration,
}

impl NodeReading {
    /// Returns the node lists that the node has joined in its present incarnation.
    fn lists(&self) -> &[JoinedList] {
        self.current_record().map_or(&[], |stored| &stored.lists)
    }

    /// Returns the stored membership record, unless the incarnation has changed since it was written.
    fn current_record(&self) -> Option<&MembershipRecord> {
        self.set_record
            .as_ref()
            .filter(|stored| stored.incarnation == self.record.id)
    }

    /// Returns whether clients have used this node for at least [`FOUNDING_PERIOD`]. If so, locks may be held, and any other node
    /// that has not joined a list yet lacks their keys, and needs the restart guard.
    pub(crate) fn is_in_use(&self) -> bool {
        let mut used = self.lists().iter().filter_map(|list| list.used);
        used.any(|used| after(used, FOUNDING_PERIOD) <= self.now)
    }

    /// Returns whether the stored membership record shows a use before the node's restart guard began. That
    /// includes the record of an earlier incarnation, which a snapshot has brought back.
    pub(crate) fn was_used_before_guard(&self, view: &View) -> bool {
        let stored = self.set_record.as_ref();
        stored.is_some_and(|stored| stored.was_used_before_guard(&self.record, view))
    }

    /// Returns whether the node has joined a node list that conflicts with `view`.
    pub(crate) fn has_other_list(&self, view: &View) -> bool {
        self.lists()
            .iter()
            .any(|list| view.compare(&list.view) == Difference::OtherNodes)
    }

    /// Returns the updated record to store on the node, and the times that determine from when the node may grant locks
    /// (`Guard`).
    ///
    /// This is safe even if storing the record fails: the next heartbeat then starts the restart guard again.
    pub(crate) fn judge(&self, visitor: HeartbeatSender<'_>) -> (MembershipRecord, Guard) {
        let mut new = self.updated_record();
        let (joined, is_used) = self.join(&mut new.lists, visitor);
        let guard = Guard {
            joined,
            is_used: is_used || visitor.takes_locks,
            evicted: new.evicted,
            evictions: if self.may_evict { self.evictions } else { None },
            may_evict: self.may_evict,
            ..Guard::default()
        };
        (new, guard)
    }

    /// Returns the node's membership record, updated with the latest eviction count.
    ///
    /// Timestamps in the future are clamped to `now`. They appear when the node's clock jumps backward, and would keep
    /// the node from granting locks indefinitely.
    pub(crate) fn updated_record(&self) -> MembershipRecord {
        let known = self.current_record();
        let before = known.map_or(0, |known| known.evictions);
        let evicted = known.map_or(NEVER, |known| known.evicted);
        let evictions = self.evictions.unwrap_or(before);
        let has_evicted = match known {
            // A restart resets the server's eviction count to zero. That change is not an eviction.
            Some(_) if evictions == 0 && evicted <= self.record.began_or_resumed() => false,
            Some(_) => evictions != before,
            None => evictions > 0 && self.may_evict,
        };
        let mut lists = self.lists().to_vec();
        for list in &mut lists {
            list.at = list.at.min(self.now);
        }
        MembershipRecord {
            incarnation: self.record.id,
            window: self.set_record.as_ref().and_then(|stored| stored.window),
            evictions,
            evicted: if has_evicted {
                self.now
            } else {
                evicted.min(self.now)
            },
            lists,
        }
    }

    /// Adds the client's node list to `lists` if it is new. Returns when the node joined that list, and whether clients
    /// have used the list.
    fn join(&self, lists: &mut Vec<JoinedList>, visitor: HeartbeatSender<'_>) -> (i64, bool) {
        let view = visitor.view;
        let used = visitor.takes_locks.then_some(self.now);
        let addresses = view.addresses();
        let matching = lists
            .iter()
            .filter(|list| self.is_same_list(list, &addresses, visitor));
        let known = matching.clone().map(|list| list.at).min();
        let is_used = matching.clone().any(|list| list.used.is_some());
        // A founder is a node of a brand-new node set, whose first list has no earlier locks that the node could lack.
        let is_founder = lists.is_empty() && !visitor.set_is_in_use;
        let has_missed_nothing = is_founder || visitor.is_named || self.record.began_at_time_zero();
        let at = known.unwrap_or(if has_missed_nothing { NEVER } else { self.now });
        if let Some(list) = lists.iter_mut().find(|list| list.view.addresses() == addresses) {
            list.at = at;
            list.used = list.used.or(used);
            // Refresh the stored incarnations. They are used to recognise the same servers under other addresses.
            let has_all_ids = used.is_some() && view.known() == addresses.len();
            let has_become_agreed = view.is_agreed && !list.view.is_agreed;
            if has_all_ids || has_become_agreed {
                list.view = view.clone();
            }
            return (at, is_used);
        }
        // A read-only client may be configured with only some of the nodes. If its partial list were stored first, the real list
        // would look new, and would get no locks during a restart guard.
        let is_old_founder = is_founder && after(self.record.began(), visitor.guard) < self.now;
        if used.is_none() && (is_old_founder || known.is_some()) {
            return (at, is_used);
        }
        if lists.len() == MAX_LISTS {
            // Each client may reach the same nodes under its own addresses, for example through tunnels. Do not evict a
            // stored list for another spelling of a known one.
            if known.is_some() && !view.is_agreed {
                return (at, is_used);
            }
            // Drop an unused list, or else the newest. The oldest lists stay, so that a misconfigured client cannot make the
            // other clients' list look new, which would block their locks for a restart guard.
            let unused = lists.iter().position(|list| list.used.is_none());
            lists.remove(unused.unwrap_or(MAX_LISTS - 1));
        }
        debug_assert!(lists.len() < MAX_LISTS);
        let view = view.clone();
        lists.push(JoinedList { view, at, used });
        (at, is_used)
    }

    /// Returns whether a stored node list is the same as the client's, whose sorted addresses are `addresses`.
    fn is_same_list(&self, list: &JoinedList, addresses: &[Arc<str>], visitor: HeartbeatSender<'_>) -> bool {
        if list.view.addresses() == addresses {
            return true;
        }
        if visitor.view.is_agreed {
            // A node keeps its join time while changes of the node set add and remove other nodes.
            return (visitor.is_named || list.view.is_agreed)
                && list.view.has(self.record.id, visitor.address);
        }
        // Recognise the servers by their incarnations only if clients have used the list. Servers that were merely inspected
        // under other addresses may have been moved to these addresses since, and lack the locks.
        list.used.is_some()
            && visitor.view.compare(&list.view) == Difference::SameNodes { replaced: Vec::new() }
    }
}

impl MembershipRecord {
    /// Makes `view` the node's only node list, and records that the node has neither missed nor evicted a lock. This ends any
    /// restart guard that joining or an eviction had started.
    pub(crate) fn reset_to_founder(&mut self, view: View) {
        self.lists = vec![JoinedList {
            view,
            at: NEVER,
            used: None,
        }];
        self.evicted = NEVER;
    }

    /// Returns whether clients used the node before it last restarted, evicted keys or joined the node list `view`, so that
    /// leases from that time may still be held. A later use does not count, because the node may have rejected all of that
    /// client's requests during the restart guard that follows such an event.
    pub(crate) fn was_used_before_guard(&self, record: &Record, view: &View) -> bool {
        let addresses = view.addresses();
        let own = self.lists.iter().find(|list| list.view.addresses() == addresses);
        let guard = Guard {
            joined: own.map_or(NEVER, |list| list.at),
            evicted: self.evicted,
            ..Guard::default()
        };
        let mut uses = self.lists.iter().filter_map(|list| list.used);
        uses.any(|used| used < guard.started_at(record))
    }

    /// Returns the node lists with which clients have been ready to take locks.
    pub(crate) fn used_lists(&self) -> impl Iterator<Item = &View> {
        self.lists
            .iter()
            .filter(|list| list.used.is_some())
            .map(|list| &list.view)
    }
}

impl fmt::Display for MembershipRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let window = self.window.unwrap_or(Duration::ZERO.into());
        let incarnation = self.incarnation;
        let ttl = window.shortest.as_millis();
        let guard = window.longest.as_millis();
        write!(
            f,
            "{FORMAT} {incarnation} {ttl} {guard} {} {}",
            self.evictions, self.evicted
        )?;
        for list in &self.lists {
            write!(f, "\n{} {} {}", list.at, list.used.unwrap_or(NEVER), list.view)?;
        }
        Ok(())
    }
}

impl FromStr for MembershipRecord {
    type Err = ();

    /// Accepts only the text that `Display` writes.
    fn from_str(text: &str) -> Result<Self, ()> {
        let mut lines = text.split('\n');
        let [FORMAT, incarnation, ttl, guard, evictions, evicted] =
            lines.next().ok_or(())?.split(' ').collect::<Vec<_>>()[..]
        else {
            return Err(());
        };
        let window = Window {
            shortest: Duration::from_millis(number(ttl)?),
            longest: Duration::from_millis(number(guard)?),
        };
        let has_window = !window.shortest.is_zero() && window.longest <= MAX_WINDOW;
        let record = MembershipRecord {
            incarnation: incarnation.parse()?,
            window: has_window.then_some(window),
            evictions: number(evictions)?,
            evicted: number(evicted)?,
            lists: lines.take(MAX_LISTS).map(parse_list).collect::<Result<_, ()>>()?,
        };
        if record.to_string() == text {
            Ok(record)
        } else {
            Err(())
        }
    }
}

/// Parses one line of a `MembershipRecord`: the join time, the time of first use, and the node list.
fn parse_list(line: &str) -> Result<JoinedList, ()> {
    let [at, used, view] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
        return Err(());
    };
    let used: i64 = number(used)?;
    Ok(JoinedList {
        view: view.parse()?,
        at: number(at)?,
        used: (used != NEVER).then_some(used),
    })
}

fn number<T: FromStr>(digits: &str) -> Result<T, ()> {
    digits.parse().map_err(|_| ())
}

#[cfg(test)]
mod tests;
