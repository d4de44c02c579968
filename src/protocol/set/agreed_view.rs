//! The *agreed view*: the versioned node list that the nodes store once the node set has been changed (N1).
//!
//! A change passes through a *joint* view with both the old and the new list, as in Raft's joint consensus (N6). This
//! file defines how views are ordered, which view a client must follow, and how a view is serialised.

use std::fmt;
use std::sync::Arc;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::incarnation::IncarnationId;
use crate::protocol::quorum::{Lists, MAX_LIST_NODES, quorum};
use crate::protocol::token::FencingToken;

/// The characters that are percent-encoded when an address is serialised.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'=').add(b',');
/// The number of possible nonces. The ID of a stored view has eight decimal digits for the version, followed by eight for a
/// random nonce.
const NONCES: u64 = 100_000_000;

/// Identifies a stored view by its version and a nonce. The nonce distinguishes two views with the same version, which can exist
/// only after nodes have lost data.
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
    /// Identifies the node set across all changes: a hash of its original addresses.
    pub(crate) origin: u64,
    pub(crate) id: ViewId,
    /// Every fencing token issued under this view is larger than this value, so tokens keep rising across a change (N7).
    pub(crate) floor: u64,
    pub(crate) members: List,
    pub(crate) target: Option<List>,
}

/// A list of nodes: the current ones, or those that a change of the node set leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct List {
    pub(crate) nodes: Vec<Member>,
    /// Whether a node votes only while its incarnation is the recorded one. If so, a node that loses its data stays excluded
    /// until a change admits it again (N10).
    pub(crate) is_pinned: bool,
}

/// One node of a node list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) address: Arc<str>,
    /// The incarnation that was last seen at this address during a change of the node set. `None` if no change has reached the
    /// node.
    pub(crate) incarnation: Option<IncarnationId>,
}

impl AgreedView {
    /// Returns the view of a node set that has never been changed: version 0, with the client's configured addresses.
    pub(crate) fn initial(addresses: impl Iterator<Item = Arc<str>>) -> AgreedView {
        let members = List {
            nodes: addresses
                .map(|address| Member {
                    address,
                    incarnation: None,
                })
                .collect(),
            is_pinned: false,
        };
        // Summing the hashes makes the result independent of the order of the addresses.
        let origin = members
            .nodes
            .iter()
            .map(|member| fnv1a(&member.address))
            .fold(0, u64::wrapping_add);
        AgreedView {
            origin,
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
    /// after its [restart guard](crate::docs::design::glossary).
    pub fn is_pinned(&self) -> bool {
        self.members.is_pinned
    }

    /// Returns the new node list during a change, and the current list otherwise.
    pub(crate) fn destination(&self) -> &List {
        self.target.as_ref().unwrap_or(&self.members)
    }

    /// Returns the addresses of the old and the new node list, without duplicates.
    pub(crate) fn addresses(&self) -> Vec<Arc<str>> {
        let mut addresses = self.members();
        let target = self.destination().addresses().into_iter();
        addresses.extend(target.filter(|address| self.members.find(address).is_none()));
        addresses
    }

    /// Returns the nodes that vote, in the index order of [`Lists`]: leaving nodes first, joining nodes last.
    ///
    /// Voters carry their incarnation only if the list is pinned, which excludes nodes that lose data. In that case, an address
    /// that a change admits again after such a loss appears twice, with its old and its new incarnation.
    pub(crate) fn voters(&self) -> (Vec<Member>, Lists) {
        let mut voters = self.members.voters(self.is_pinned());
        let mut target = self.destination().voters(self.is_pinned());
        // The sort is stable, and moves the nodes that are leaving to the front.
        voters.sort_by_key(|voter| target.contains(voter));
        let members_len = voters.len();
        let target_len = target.len();
        target.retain(|voter| !voters.contains(voter));
        voters.append(&mut target);
        let lists = Lists::joint(voters.len(), members_len, target_len);
        (voters, lists)
    }

    /// Returns whether the old or the new node list records this incarnation at this address.
    pub(crate) fn names(&self, address: &str, incarnation: IncarnationId) -> bool {
        let mut members = [&self.members, self.destination()]
            .into_iter()
            .filter_map(|list| list.find(address));
        members.any(|member| member.incarnation == Some(incarnation))
    }

    pub(crate) fn is_of_same_set(&self, other: &AgreedView) -> bool {
        self.origin == other.origin
    }

    /// Returns whether this view replaces `other` (N5).
    ///
    /// That needs a higher version of the same node set. A client's configured list (version 0) is also replaced by a
    /// view that shares an address with it. Any other view is ignored, because it may be left over from a node's time
    /// in another node set.
    pub(crate) fn supersedes(&self, other: &AgreedView) -> bool {
        if self.version() <= other.version() {
            return false;
        }
        if self.is_of_same_set(other) {
            return true;
        }
        other.version() == 0
            && self
                .addresses()
                .iter()
                .any(|address| other.members.find(address).is_some())
    }

    /// Chooses the view that a client must switch to, from those `stored` on its nodes. `None` if the current one stays.
    ///
    /// If a quorum of the client's configured nodes stores views of one node set, the client follows that node set,
    /// even if the set has moved to entirely different addresses.
    pub(crate) fn view_to_follow<'a>(&self, stored: &'a [Arc<AgreedView>]) -> Option<&'a Arc<AgreedView>> {
        let later = stored
            .iter()
            .filter(|view| view.supersedes(self) || self.is_outvoted_by(view, stored));
        // If two views have the same version, prefer the one that more nodes store: deciding the next version takes a quorum, so
        // only that view can have a successor.
        later.max_by_key(|view| {
            let copies = stored.iter().filter(|other| other.id == view.id).count();
            (self.is_outvoted_by(view, stored), view.version(), copies)
        })
    }

    /// Returns whether this is a client's configured list, and a quorum of its nodes stores some view of the set to which `view`
    /// belongs.
    fn is_outvoted_by(&self, view: &AgreedView, stored: &[Arc<AgreedView>]) -> bool {
        let of_set = stored.iter().filter(|other| other.is_of_same_set(view));
        self.version() == 0 && of_set.count() >= quorum(self.members.nodes.len())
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

    /// Serialises the view as one line. The ID must come last, because the Lua lock script reads it from the end of the
    /// value.
    pub(crate) fn encode(&self) -> String {
        let target = self.target.as_ref().map_or("-".into(), List::encode);
        let members = self.members.encode();
        format!(
            "{} {} {members} {target} @{:016}",
            self.origin, self.floor, self.id.0
        )
    }

    /// Parses the output of [`encode`](Self::encode). `None` for any other text.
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
        if let Some(target) = self.target() {
            write!(f, ", changing to [{}]", target.join(", "))?;
        }
        Ok(())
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

    /// Returns the list's nodes. Their incarnations are kept only if `is_pinned`, because only then does a loss of data exclude a
    /// node.
    fn voters(&self, is_pinned: bool) -> Vec<Member> {
        self.nodes
            .iter()
            .map(|member| Member {
                address: member.address.clone(),
                incarnation: if is_pinned { member.incarnation } else { None },
            })
            .collect()
    }

    fn encode(&self) -> String {
        let kind = if self.is_pinned { "pinned" } else { "open" };
        let mut text = kind.to_owned();
        for Member { address, incarnation } in &self.nodes {
            let incarnation = incarnation.map_or("?".into(), |incarnation| incarnation.to_string());
            text += &format!(",{}={incarnation}", utf8_percent_encode(address, ESCAPED));
        }
        text
    }

    fn decode(text: &str) -> Option<List> {
        let (kind, members) = text.split_once(',')?;
        let mut list = List {
            nodes: Vec::new(),
            is_pinned: kind == "pinned",
        };
        for member in members.split(',').take(MAX_LIST_NODES) {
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

/// Returns the 64-bit FNV-1a hash, which unlike the standard library's hasher is the same in every build.
fn fnv1a(text: &str) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x100_0000_01b3;
    text.bytes().fold(OFFSET_BASIS, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(PRIME)
    })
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
    fn view_round_trips_and_rejects_corruption() {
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
    fn leaving_voters_first_joining_last() {
        let (voters, lists) = joint("a|b|c", "d|c|a|e").voters();
        assert_eq!(
            voters.iter().map(|voter| &*voter.address).collect::<String>(),
            "bacde"
        );
        assert_eq!((lists.members(), lists.target()), (0..3, 1..5));
    }

    #[test]
    fn only_later_view_of_same_set_supersedes() {
        let later = |view: AgreedView| view.next(view.members.clone(), None, 0, 0);
        let ours = joint("a|b", "c");
        assert!(ours.supersedes(&initial("x|c")) && !ours.supersedes(&initial("x")));
        assert!(later(joint("b|a", "d")).supersedes(&ours));
        assert!(!joint("a|b", "d").supersedes(&ours) && !later(joint("x", "y")).supersedes(&ours));
        assert_eq!(later(ours).floor, 7);
    }

    #[test]
    fn client_follows_view_stored_on_quorum() {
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
