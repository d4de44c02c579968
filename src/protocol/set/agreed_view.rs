//! The list of nodes that a set has agreed on, and the views that may follow it (N1, N6).

use std::fmt;
use std::sync::Arc;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::incarnation::IncarnationId;
use crate::protocol::quorum::{Lists, MOST_NODES, quorum};
use crate::protocol::token::FencingToken;

/// The characters that are escaped in a written address.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'=').add(b',');
/// A view's id has eight decimal digits for the version, and eight for a nonce.
const NONCES: u64 = 100_000_000;

/// Names a view. The nonce tells views of one version apart, which only a loss of data can cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ViewId(pub(crate) u64);

impl ViewId {
    pub(crate) fn version(self) -> u64 {
        self.0 / NONCES
    }
}

/// The nodes of a set, as the nodes themselves have agreed. `Display` writes the addresses.
///
/// While a [change](crate::change) is under way, the view is *joint*: a lock needs a quorum of the [`members`](Self::members), and
/// one of the [`target`](Self::target).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgreedView {
    /// Names the set: a hash of its first addresses.
    pub(crate) origin: u64,
    pub(crate) id: ViewId,
    /// Tokens of this view are larger (N7).
    pub(crate) floor: u64,
    pub(crate) members: List,
    pub(crate) target: Option<List>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct List {
    pub(crate) nodes: Vec<Member>,
    /// Whether only the named incarnations vote (N10).
    pub(crate) is_pinned: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) address: Arc<str>,
    /// The incarnation that a proposer last saw there. `None` if no proposer has reached the node.
    pub(crate) incarnation: Option<IncarnationId>,
}

impl AgreedView {
    /// Returns the view of a set that was never changed: a client's own list.
    pub(crate) fn initial(addresses: impl Iterator<Item = Arc<str>>) -> AgreedView {
        let member = |address| Member {
            address,
            incarnation: None,
        };
        let members = List {
            nodes: addresses.map(member).collect(),
            is_pinned: false,
        };
        // FNV-1a, which is the same in each build. The sum does not depend on the order.
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        let hash = |member: &Member| member.address.bytes().fold(0xcbf2_9ce4_8422_2325, mix);
        AgreedView {
            origin: members.nodes.iter().map(hash).fold(0, u64::wrapping_add),
            id: ViewId::default(),
            floor: 0,
            members,
            target: None,
        }
    }

    /// Returns the version, which rises at the beginning and at the end of each change. 0: the set was never changed, and the
    /// members are the client's own list.
    pub fn version(&self) -> u64 {
        self.id.version()
    }

    /// Returns the addresses of the nodes. During a change, these are the old ones.
    pub fn members(&self) -> Vec<Arc<str>> {
        self.members.addresses()
    }

    /// Returns the addresses that a change leads to. `None` if no change is under way.
    pub fn target(&self) -> Option<Vec<Arc<str>>> {
        self.target.as_ref().map(List::addresses)
    }

    /// Returns whether a member that loses its data stays out until a change admits it again. Otherwise it returns by itself,
    /// after the restart guard.
    pub fn is_pinned(&self) -> bool {
        self.members.is_pinned
    }

    /// Returns the target during a change, otherwise the members.
    pub(crate) fn destination(&self) -> &List {
        self.target.as_ref().unwrap_or(&self.members)
    }

    /// Returns the addresses of both lists, each once.
    pub(crate) fn addresses(&self) -> Vec<Arc<str>> {
        let mut addresses = self.members();
        let target = self.destination().addresses().into_iter();
        addresses.extend(target.filter(|address| self.members.find(address).is_none()));
        addresses
    }

    /// Returns the voters in the order of [`Lists`]. Only the voters of a pinned view name an incarnation. There, an address that a
    /// change admits again is two voters.
    pub(crate) fn voters(&self) -> (Vec<Member>, Lists) {
        let voter = |member: &Member| Member {
            address: member.address.clone(),
            incarnation: member.incarnation.filter(|_| self.is_pinned()),
        };
        let mut voters: Vec<Member> = self.members.nodes.iter().map(voter).collect();
        let mut target: Vec<Member> = self.destination().nodes.iter().map(voter).collect();
        voters.sort_by_key(|voter| target.contains(voter));
        let (members, targets) = (voters.len(), target.len());
        target.retain(|voter| !voters.contains(voter));
        voters.append(&mut target);
        let lists = Lists::joint(voters.len(), members, targets);
        (voters, lists)
    }

    /// Returns whether a proposer has found this incarnation at this address.
    pub(crate) fn names(&self, address: &str, incarnation: IncarnationId) -> bool {
        let mut members = [&self.members, self.destination()]
            .into_iter()
            .filter_map(|list| list.find(address));
        members.any(|member| member.incarnation == Some(incarnation))
    }

    pub(crate) fn is_of_same_set(&self, other: &AgreedView) -> bool {
        self.origin == other.origin
    }

    /// Returns whether this view takes the place of `other` (N5). A client's own list is also replaced by a view that
    /// shares an address with it. Any other view is ignored: its node may have left another set.
    pub(crate) fn supersedes(&self, other: &AgreedView) -> bool {
        let shares_node = || {
            self.addresses()
                .iter()
                .any(|address| other.members.find(address).is_some())
        };
        self.version() > other.version()
            && (self.is_of_same_set(other) || other.version() == 0 && shares_node())
    }

    /// Returns the view to move to, of those that different nodes store. `None` if there is none.
    ///
    /// If a quorum of a client's own list stores views of one set, the client follows that set, wherever it has moved.
    pub(crate) fn view_to_follow<'a>(&self, stored: &'a [Arc<AgreedView>]) -> Option<&'a Arc<AgreedView>> {
        let is_on_quorum = |view: &AgreedView| {
            let of_set = stored.iter().filter(|other| other.is_of_same_set(view));
            self.version() == 0 && of_set.count() >= quorum(self.members.nodes.len())
        };
        let copies = |view: &AgreedView| stored.iter().filter(|other| other.id == view.id).count();
        let later = stored
            .iter()
            .filter(|view| view.supersedes(self) || is_on_quorum(view));
        // Of two views with one version, only that on more nodes can have a successor.
        later.max_by_key(|view| (is_on_quorum(view), view.version(), copies(view)))
    }

    /// Returns a proposal for the next version.
    pub(crate) fn next(&self, members: List, target: Option<List>, floor: u64, nonce: u64) -> AgreedView {
        AgreedView {
            origin: self.origin,
            id: ViewId((self.version() + 1) * NONCES + nonce % NONCES),
            floor: floor.max(self.floor),
            members,
            target,
        }
    }

    /// Returns the view as one line. The id is last, where the lock script looks for it.
    pub(crate) fn encode(&self) -> String {
        let target = self.target.as_ref().map_or("-".into(), List::encode);
        let members = self.members.encode();
        format!(
            "{} {} {members} {target} @{:016}",
            self.origin, self.floor, self.id.0
        )
    }

    /// Reads what [`encode`](Self::encode) writes. `None` for any other text.
    pub(crate) fn decode(text: &str) -> Option<AgreedView> {
        let [origin, floor, members, target, id] = text.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let view = AgreedView {
            origin: origin.parse().ok()?,
            id: ViewId(id.strip_prefix('@')?.parse().ok()?),
            floor: floor.parse().ok()?,
            members: List::decode(members)?,
            target: List::decode(target),
        };
        let is_in_bounds = (1..NONCES).contains(&view.version()) && view.floor < FencingToken::MAX.get();
        (is_in_bounds && view.encode() == text).then_some(view)
    }
}

impl fmt::Display for AgreedView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}]", self.members().join(", "))?;
        self.target().map_or(Ok(()), |target| {
            write!(f, ", changing to [{}]", target.join(", "))
        })
    }
}

impl List {
    pub(crate) fn addresses(&self) -> Vec<Arc<str>> {
        self.nodes.iter().map(|member| member.address.clone()).collect()
    }

    pub(crate) fn find(&self, address: &str) -> Option<&Member> {
        self.nodes.iter().find(|member| *member.address == *address)
    }

    /// Returns whether the list has exactly these addresses, in any order.
    pub(crate) fn has_addresses(&self, addresses: &[Arc<str>]) -> bool {
        self.nodes.len() == addresses.len()
            && self
                .nodes
                .iter()
                .all(|member| addresses.contains(&member.address))
    }

    fn encode(&self) -> String {
        let member = |Member { address, incarnation }: &Member| {
            let incarnation = incarnation.map_or("?".into(), |incarnation| incarnation.to_string());
            format!(",{}={incarnation}", utf8_percent_encode(address, ESCAPED))
        };
        let kind = if self.is_pinned { "pinned" } else { "open" };
        self.nodes
            .iter()
            .map(member)
            .fold(kind.to_owned(), |text, member| text + &member)
    }

    fn decode(text: &str) -> Option<List> {
        let (kind, members) = text.split_once(',')?;
        let mut list = List {
            nodes: Vec::new(),
            is_pinned: kind == "pinned",
        };
        for member in members.split(',').take(MOST_NODES) {
            let (address, incarnation) = member.split_once('=')?;
            let address: Arc<str> = percent_decode_str(address).decode_utf8().ok()?.into();
            // A node that is listed twice would vote twice.
            if list.find(&address).is_some() || address.contains(char::is_control) {
                return None;
            }
            list.nodes.push(Member {
                address,
                incarnation: incarnation.parse().ok(),
            });
        }
        Some(list)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn initial(addresses: &str) -> AgreedView {
        AgreedView::initial(addresses.split('|').map(Arc::from))
    }

    pub(crate) fn joint(from: &str, to: &str) -> AgreedView {
        initial(from).next(initial(from).members, Some(initial(to).members), 7, 1)
    }

    #[test]
    fn views_are_read_as_they_were_written_and_damaged_ones_are_not() {
        let view = joint("a:1|/run/a b,c=%@.sock|[::1]:2/3", "b:1|a:1");
        let text = view.encode();
        assert_eq!(AgreedView::decode(&text), Some(view));
        for (part, damage) in [
            ("b:1", "a:1"),
            ("open", "other"),
            ("@00000001", "@00000000"),
            ("=?", "=1"),
            ("b:1", "%1B"),
        ] {
            assert_eq!(AgreedView::decode(&text.replace(part, damage)), None, "{damage}");
        }
    }

    #[test]
    fn voters_that_leave_come_first_and_those_that_join_last() {
        let (voters, lists) = joint("a|b|c", "d|c|a|e").voters();
        assert_eq!(
            String::from_iter(voters.iter().map(|voter| &*voter.address)),
            "bacde"
        );
        assert_eq!((lists.members(), lists.target()), (0..3, 1..5));
    }

    #[test]
    fn only_later_views_of_the_same_set_supersede_an_agreed_one() {
        let later = |view: AgreedView| view.next(view.members.clone(), None, 0, 0);
        let ours = joint("a|b", "c");
        assert!(ours.supersedes(&initial("x|c")) && !ours.supersedes(&initial("x")));
        assert!(later(joint("b|a", "d")).supersedes(&ours));
        assert!(!joint("a|b", "d").supersedes(&ours) && !later(joint("x", "y")).supersedes(&ours));
        assert_eq!(later(ours).floor, 7);
    }

    #[test]
    fn a_list_follows_a_set_that_a_quorum_of_it_has_left() {
        let [moved, other] = [joint("x", "y"), joint("z", "y")].map(Arc::new);
        let stored = [other, moved.clone(), moved.clone()];
        assert_eq!(initial("a|b|c").view_to_follow(&stored), Some(&moved));
        assert_eq!(initial("a|b|c").view_to_follow(&stored[..2]), None);
        assert_eq!(joint("a|b|c", "d").view_to_follow(&stored), None);
        let reused = joint("z", "c").next(initial("c").members, None, 0, 0);
        let stored = [moved.clone(), moved.clone(), reused.into()];
        assert_eq!(initial("a|b|c").view_to_follow(&stored), Some(&moved));
    }
}
