//! A client's *view*: the nodes that it uses, each with its address and incarnation.
//!
//! Quorums of different node lists need not overlap, so two clients with different lists could both hold a lock.
//! Clients therefore register their views on the nodes, and compare them with [`View::compare`] (M4).

use std::collections::HashSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::incarnation::IncarnationId;

/// The characters that are percent-encoded when an address is serialised.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'@');
/// Serialised in place of the incarnation, if the client has never reached that server.
const UNKNOWN: &str = "?";
/// Marks a serialised node list that was decided by a change of the node set, and not taken from the client's
/// configuration.
const AGREED: &str = "agreed ";

/// The nodes that one client uses: each node's address, and its incarnation if known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct View {
    members: Vec<ViewNode>,
    /// Whether the node list was decided by a change of the node set (N1), and not taken from the client's
    /// configuration.
    pub(crate) is_agreed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ViewNode {
    /// `None` if the client has never reached the node, which therefore has never voted for this client.
    id: Option<IncarnationId>,
    /// The address as this client spells it. Other clients may reach the same node under another address.
    address: Arc<str>,
}

impl ViewNode {
    fn has_same_address(&self, other: &ViewNode) -> bool {
        self.address == other.address
    }

    fn is_related(&self, other: &ViewNode) -> bool {
        self.id
            .zip(other.id)
            .is_some_and(|(ours, theirs)| ours.is_related_to(theirs))
    }
}

/// The result of comparing the node lists of two clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    /// Nothing shows that the clients use different nodes.
    SameNodes {
        /// The addresses at which the two clients see different incarnations, for example because the server lost its data.
        replaced: Vec<Arc<str>>,
    },
    /// The clients use different nodes, so their quorums need not overlap.
    OtherNodes,
}

impl View {
    pub(crate) fn new(members: impl IntoIterator<Item = (Option<IncarnationId>, Arc<str>)>) -> View {
        let mut members: Vec<ViewNode> = members
            .into_iter()
            .map(|(id, address)| ViewNode { id, address })
            .collect();
        members.sort_unstable();
        View {
            members,
            is_agreed: false,
        }
    }

    pub(crate) fn addresses(&self) -> Vec<Arc<str>> {
        let mut addresses: Vec<Arc<str>> = self.members.iter().map(|member| member.address.clone()).collect();
        addresses.sort_unstable();
        addresses
    }

    /// Returns whether the list has a node with this address and this incarnation.
    pub(crate) fn has(&self, id: IncarnationId, address: &str) -> bool {
        self.members
            .iter()
            .any(|member| member.id == Some(id) && *member.address == *address)
    }

    /// Returns how many nodes the client has reached.
    pub(crate) fn known(&self) -> usize {
        self.members.iter().filter(|member| member.id.is_some()).count()
    }

    /// Compares this client's node list with another client's.
    ///
    /// * Nodes with the same incarnation ID are the same node, whatever their addresses.
    /// * Different IDs at the same address are the same node, before and after a loss of data. So are related IDs (G3).
    /// * A node that one client has never reached may match any node of the other client, because it has never voted
    ///   for the first.
    ///
    /// A list that was decided by a change of the node set never conflicts, because its nodes reject clients with other
    /// lists (N2).
    pub(crate) fn compare(&self, other: &View) -> Difference {
        if !self.is_agreed && self.members.len() != other.members.len() {
            return Difference::OtherNodes;
        }
        let mut ours = self.without(other);
        let mut theirs = other.without(self);
        let mut replaced = Vec::new();
        // Pair up the remaining nodes, by the strongest sign first, and keep only those without a partner.
        for is_partner in [ViewNode::has_same_address, ViewNode::is_related] {
            ours.retain(|mine| {
                let Some(at) = theirs.iter().position(|their| is_partner(mine, their)) else {
                    return true;
                };
                if mine.id.is_some() && theirs[at].id.is_some() {
                    replaced.push(mine.address.clone());
                }
                theirs.swap_remove(at);
                false
            });
        }
        // Each unmatched node with a known ID must pair up with a node that the other client has never reached.
        let unmatched_known = ours
            .iter()
            .chain(&theirs)
            .filter(|member| member.id.is_some())
            .count();
        if !self.is_agreed && unmatched_known > ours.len() {
            Difference::OtherNodes
        } else {
            Difference::SameNodes { replaced }
        }
    }

    /// Returns the addresses of the servers that this client has reached, and that `other` lacks.
    pub(crate) fn unshared(&self, other: &View) -> Vec<Arc<str>> {
        let reached = self
            .without(other)
            .into_iter()
            .filter(|member| member.id.is_some());
        let mut addresses: Vec<_> = reached.map(|member| member.address.clone()).collect();
        addresses.sort_unstable();
        addresses
    }

    /// Returns the nodes whose incarnation is unknown, or does not appear in `other`.
    fn without(&self, other: &View) -> Vec<&ViewNode> {
        let ids: HashSet<IncarnationId> = other.members.iter().filter_map(|member| member.id).collect();
        self.members
            .iter()
            .filter(|member| member.id.is_none_or(|id| !ids.contains(&id)))
            .collect()
    }
}

impl fmt::Display for View {
    /// Writes `id@address` of each node, separated by spaces.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_agreed {
            f.write_str(AGREED)?;
        }
        for (number, ViewNode { id, address }) in self.members.iter().enumerate() {
            let separator = if number == 0 { "" } else { " " };
            let address = utf8_percent_encode(address, ESCAPED);
            match id {
                Some(id) => write!(f, "{separator}{id}@{address}")?,
                None => write!(f, "{separator}{UNKNOWN}@{address}")?,
            }
        }
        Ok(())
    }
}

impl FromStr for View {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let agreed = text.strip_prefix(AGREED);
        let members = agreed
            .unwrap_or(text)
            .split(' ')
            .map(parse_node)
            .collect::<Result<Vec<_>, ()>>()?;
        Ok(View {
            is_agreed: agreed.is_some(),
            ..View::new(members)
        })
    }
}

/// Parses one node of a serialised node list: `id@address`.
fn parse_node(text: &str) -> Result<(Option<IncarnationId>, Arc<str>), ()> {
    let (id, address) = text.split_once('@').ok_or(())?;
    let id = match id {
        UNKNOWN => None,
        id => Some(id.parse()?),
    };
    let address = percent_decode_str(address).decode_utf8().map_err(|_| ())?;
    Ok((id, Arc::from(&*address)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `1@a` (the server with incarnation 1 at address a) and `?@a` (a node that was never reached).
    fn view(text: &str) -> View {
        View::new(text.split(' ').map(|member| {
            let (id, address) = member.split_once('@').unwrap();
            let id = id.parse::<u128>().ok().map(IncarnationId::from);
            (id, address.into())
        }))
    }

    /// Returns the addresses at which the servers' incarnations differ, or `None` if the lists have different nodes.
    fn compared(ours: &str, theirs: &str) -> Option<Vec<String>> {
        match view(ours).compare(&view(theirs)) {
            Difference::OtherNodes => None,
            Difference::SameNodes { replaced } => {
                Some(replaced.iter().map(|address| address.to_string()).collect())
            }
        }
    }

    #[test]
    fn nodes_match_by_incarnation_or_address() {
        let same = |replaced: &[&str]| Some(replaced.iter().map(|&address| address.to_owned()).collect());
        let cases = [
            ("1@a 2@b 3@c", "3@c 1@a 2@b", same(&[])),
            // The same servers at different or swapped addresses.
            ("1@a 2@b 3@c", "1@x 2@y 3@z", same(&[])),
            ("1@a 2@b 3@c", "2@a 1@b 3@c", same(&[])),
            // A node that lost its data.
            ("1@a 2@b 3@c", "1@a 9@b 3@c", same(&["b"])),
            ("1@a 2@b 3@c", "7@a 8@b 9@c", same(&["a", "b", "c"])),
            // A group under other sentinels, or as its master, across a failover. The large ID is a successor of 1.
            ("1@m@s1", "18446744073709551617@m@s2", same(&["m@s1"])),
            (
                "1@m@s1 2@b 3@c",
                "18446744073709551617@x 2@b 3@c",
                same(&["m@s1"]),
            ),
            // Many groups have the same name.
            ("1@a 2@m@s1 3@m@s2", "1@a 4@m@s3 5@m@s4", None),
            // Never reached, by one client or by both.
            ("1@a 2@b ?@c", "1@a 2@b 3@c", same(&[])),
            ("1@a 2@b ?@c", "1@a 2@b 4@d", same(&[])),
            ("1@a 2@b ?@c", "1@a 2@b ?@d", same(&[])),
            ("1@a ?@b ?@c", "?@a 2@b 3@c", same(&[])),
            // Different nodes.
            ("1@a 2@b 3@c", "1@a 2@b", None),
            ("1@a 2@b 3@c", "1@a 2@b 3@c 4@d 5@e", None),
            ("1@a 2@b 3@c", "1@a 2@b 4@d", None),
            ("1@a 2@b 3@c 4@d 5@e", "1@a 2@b 3@c 4@d 6@f", None),
            ("1@a 2@b 3@c ?@d 5@e", "1@a 2@b 3@c 4@f 6@g", None),
            // A node that has both moved and lost its data cannot be distinguished from a different node.
            ("1@a 2@b 3@c", "1@a 2@b 9@z", None),
        ];
        for (ours, theirs, expected) in cases {
            assert_eq!(compared(ours, theirs), expected, "{ours} beside {theirs}");
            let back = compared(theirs, ours);
            assert_eq!(back.is_none(), expected.is_none(), "{theirs} beside {ours}");
        }
    }

    #[test]
    fn view_round_trips() {
        for text in [
            "1@a",
            "1@a 2@b ?@c",
            "?@/run/re\u{20}dis@1%.sock",
            "3@[::1]:6379/2",
        ] {
            let view = View::new([
                (Some(IncarnationId::from(1)), Arc::from(text)),
                (None, Arc::from("x y@\n%")),
            ]);
            let written = view.to_string();
            assert_eq!(written.split(' ').count(), 2, "{written}");
            assert!(!written.contains('\n'));
            assert_eq!(written.parse(), Ok(view));
        }
        for damaged in ["", "a", "@a", "zz@a", "1@a"] {
            assert!(damaged.parse::<View>().is_err(), "{damaged}");
        }
    }

    #[test]
    fn node_order_does_not_matter() {
        assert_eq!(view("1@a 2@b ?@c"), view("?@c 2@b 1@a"));
        assert_eq!(view("1@b 2@a").addresses(), [Arc::from("a"), Arc::from("b")]);
    }
}
