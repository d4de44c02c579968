//! A node's set record: the lists that its incarnation has joined, its evictions, and the guard window (M8).
//!
//! The node only stores the record, which never expires. Each heartbeat reads it, and writes what has changed. Moments are in
//! microseconds of the node's clock.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::incarnation::{IncarnationId, Record};
use super::restart_guard::{Guard, Window, after};
use super::view::{Difference, View};

const FORMAT: &str = "1";
const MOST_LISTS: usize = 16;
/// No version writes a longer window, and sums with it must not overflow.
const LONGEST_WINDOW: Duration = Duration::from_secs(u32::MAX as u64);
/// For this long after its first use, a set counts as new: clients that start together reach its nodes in any order.
const FOUNDING: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SetRecord {
    /// The incarnation that all fields but `window` describe.
    incarnation: IncarnationId,
    pub(crate) window: Option<Window>,
    /// The server's count of evicted keys, and when it was last found to have changed.
    evictions: u64,
    evicted: i64,
    lists: Vec<Joined>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Joined {
    view: View,
    /// Zero if the incarnation has missed no lock of this list.
    at: i64,
    /// When a client first [used](Visitor::takes_locks) this list.
    used: Option<i64>,
}

/// One node, as a heartbeat finds it.
#[derive(Clone, Debug)]
pub(crate) struct Sighting {
    pub(crate) record: Record,
    pub(crate) set_record: Option<SetRecord>,
    pub(crate) now: i64,
    pub(crate) may_evict: bool,
    /// `None` if the server does not tell.
    pub(crate) evictions: Option<u64>,
}

/// The client that sends the heartbeat.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Visitor<'a> {
    pub(crate) view: &'a View,
    pub(crate) address: &'a str,
    /// Whether the client takes locks, and has met no other list: on all nodes, or for long enough.
    pub(crate) takes_locks: bool,
    /// Whether the client's agreed view names this incarnation: a change has given it all locks (N6).
    pub(crate) is_named: bool,
    /// Whether any node [is in use](Sighting::is_in_use).
    pub(crate) set_is_in_use: bool,
    /// How long the client leaves a new node out.
    pub(crate) guard: Duration,
}

impl Sighting {
    fn lists(&self) -> &[Joined] {
        let own = self
            .set_record
            .as_ref()
            .filter(|stored| stored.incarnation == self.record.id);
        own.map_or(&[], |stored| &stored.lists)
    }

    /// Returns whether the node has served clients for a while. A node without a list is then new to the set.
    pub(crate) fn is_in_use(&self) -> bool {
        let mut used = self.lists().iter().filter_map(|list| list.used);
        used.any(|used| after(used, FOUNDING) <= self.now)
    }

    /// Returns whether the node has joined a list of other nodes than these.
    pub(crate) fn has_other_list(&self, view: &View) -> bool {
        let is_other = |list: &Joined| view.compare(&list.view) == Difference::OtherNodes;
        self.lists().iter().any(is_other)
    }

    /// Returns the set record as it must be now, and the node's part of the guard. If the record is not written, the guard still
    /// holds, and begins again with the next heartbeat.
    pub(crate) fn judge(&self, visitor: Visitor<'_>) -> (SetRecord, Guard) {
        let mut new = self.counted();
        let (joined, is_used) = self.join(&mut new.lists, visitor);
        let guard = Guard {
            joined,
            is_used: is_used || visitor.takes_locks,
            evicted: new.evicted,
            evictions: self.evictions.filter(|_| self.may_evict),
            may_evict: self.may_evict,
            ..Guard::default()
        };
        (new, guard)
    }

    /// Returns this incarnation's set record, with the evictions up to now. Times in the future become `now`: a guard that counts
    /// from them could last for ever.
    pub(crate) fn counted(&self) -> SetRecord {
        let stored = self.set_record.as_ref();
        let known = stored.filter(|stored| stored.incarnation == self.record.id);
        let (before, evicted) = known.map_or((0, 0), |known| (known.evictions, known.evicted));
        let evictions = self.evictions.unwrap_or(before);
        let has_evicted = match known {
            // Each process counts from zero.
            Some(_) if evictions == 0 && evicted <= self.record.began_or_resumed() => false,
            Some(_) => evictions != before,
            None => evictions > 0 && self.may_evict,
        };
        let in_the_past = |list: &Joined| Joined {
            at: list.at.min(self.now),
            ..list.clone()
        };
        SetRecord {
            incarnation: self.record.id,
            window: stored.and_then(|stored| stored.window),
            evictions,
            evicted: if has_evicted {
                self.now
            } else {
                evicted.min(self.now)
            },
            lists: self.lists().iter().map(in_the_past).collect(),
        }
    }

    /// Adds the visitor's list if it is new. Returns when the incarnation joined it, and whether clients have used it.
    fn join(&self, lists: &mut Vec<Joined>, visitor: Visitor<'_>) -> (i64, bool) {
        let (view, used) = (visitor.view, visitor.takes_locks.then_some(self.now));
        let addresses = view.addresses();
        let is_same = |list: &&Joined| match view.is_agreed {
            _ if list.view.addresses() == addresses => true,
            // A member stays one while changes add and remove other nodes.
            true => {
                (visitor.is_named || list.view.is_agreed) && list.view.has(self.record.id, visitor.address)
            }
            // Used lists only: servers that were only checked may have got these addresses since.
            false => {
                list.used.is_some()
                    && view.compare(&list.view) == Difference::SameNodes { replaced: Vec::new() }
            }
        };
        let known = lists.iter().filter(is_same).map(|list| list.at).min();
        let is_used = lists.iter().filter(is_same).any(|list| list.used.is_some());
        let is_founder = lists.is_empty() && !visitor.set_is_in_use;
        let has_missed_nothing = is_founder || visitor.is_named || self.record.is_from_the_beginning();
        let at = known.unwrap_or(if has_missed_nothing { 0 } else { self.now });
        if let Some(list) = lists.iter_mut().find(|list| list.view.addresses() == addresses) {
            (list.at, list.used) = (at, list.used.or(used));
            // Update the ids: lists with other addresses are matched by them.
            if used.is_some() && view.known() == addresses.len() || view.is_agreed && !list.view.is_agreed {
                list.view = view.clone();
            }
            return (at, is_used);
        }
        // An observer may know only a part of the list. Storing that part first would cost the clients' list a guard.
        let is_old_founder = is_founder && after(self.record.began(), visitor.guard) < self.now;
        if used.is_none() && (is_old_founder || known.is_some()) {
            return (at, is_used);
        }
        if lists.len() == MOST_LISTS {
            // Addresses may differ with each client, as those of tunnels do. Such spellings must not push each other out.
            if known.is_some() && !view.is_agreed {
                return (at, is_used);
            }
            let unused = lists.iter().position(|list| list.used.is_none());
            lists.remove(unused.unwrap_or(MOST_LISTS - 1));
        }
        let view = view.clone();
        lists.push(Joined { view, at, used });
        (at, is_used)
    }
}

impl SetRecord {
    /// Makes this list the incarnation's only one, with no missed locks.
    pub(crate) fn found(&mut self, view: View) {
        let used = None;
        (self.lists, self.evicted) = (vec![Joined { view, at: 0, used }], 0);
    }

    /// Returns whether clients used the node before its guard for this list began. A later use proves nothing: the guard may have refused
    /// that client.
    pub(crate) fn was_used_before_guard(&self, record: &Record, view: &View) -> bool {
        let addresses = view.addresses();
        let own = self.lists.iter().find(|list| list.view.addresses() == addresses);
        let guard = Guard {
            joined: own.map_or(0, |list| list.at),
            evicted: self.evicted,
            ..Guard::default()
        };
        let mut uses = self.lists.iter().filter_map(|list| list.used);
        uses.any(|used| used < guard.since(record))
    }

    /// Returns the lists that clients have used.
    pub(crate) fn used_lists(&self) -> impl Iterator<Item = &View> {
        self.lists
            .iter()
            .filter(|list| list.used.is_some())
            .map(|list| &list.view)
    }
}

impl fmt::Display for SetRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let window = self.window.unwrap_or(Duration::ZERO.into());
        let (incarnation, ttl, guard) = (
            self.incarnation,
            window.shortest.as_millis(),
            window.longest.as_millis(),
        );
        write!(
            f,
            "{FORMAT} {incarnation} {ttl} {guard} {} {}",
            self.evictions, self.evicted
        )?;
        let line = |list: &Joined| write!(f, "\n{} {} {}", list.at, list.used.unwrap_or(0), list.view);
        self.lists.iter().try_for_each(line)
    }
}

impl FromStr for SetRecord {
    type Err = ();

    /// Accepts only the text that `Display` writes.
    fn from_str(text: &str) -> Result<Self, ()> {
        fn number<T: FromStr>(digits: &str) -> Result<T, ()> {
            digits.parse().map_err(|_| ())
        }
        let list = |line: &str| {
            let [at, used, view] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                return Err(());
            };
            Ok(Joined {
                view: view.parse()?,
                at: number(at)?,
                used: Some(number(used)?).filter(|used| *used != 0),
            })
        };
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
        let record = SetRecord {
            incarnation: incarnation.parse()?,
            window: Some(window)
                .filter(|window| !window.shortest.is_zero() && window.longest <= LONGEST_WINDOW),
            evictions: number(evictions)?,
            evicted: number(evicted)?,
            lists: lines.take(MOST_LISTS).map(list).collect::<Result<_, ()>>()?,
        };
        (record.to_string() == text).then_some(record).ok_or(())
    }
}

#[cfg(test)]
mod tests;
