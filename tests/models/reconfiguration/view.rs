//! Sets of nodes, and the views that are made of them.

use std::fmt;

use crate::protocol::quorum::quorum;

/// The number of nodes in the largest world.
pub(crate) const NODES: usize = 6;

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Nodes(u8);

impl Nodes {
    pub(crate) fn of(nodes: &[usize]) -> Nodes {
        nodes.iter().copied().collect()
    }

    pub(crate) fn contains(self, node: usize) -> bool {
        self.0 & 1 << node != 0
    }

    pub(crate) fn insert(&mut self, node: usize) {
        self.0 |= 1 << node;
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = usize> {
        (0..NODES).filter(move |node| self.contains(*node))
    }

    pub(crate) fn bits(self) -> u8 {
        self.0
    }

    pub(crate) fn has_quorum_of(self, list: Nodes) -> bool {
        (self.0 & list.0).count_ones() as usize >= quorum(list.0.count_ones() as usize)
    }
}

impl FromIterator<usize> for Nodes {
    fn from_iter<I: IntoIterator<Item = usize>>(nodes: I) -> Nodes {
        Nodes(nodes.into_iter().fold(0, |bits, node| bits | 1 << node))
    }
}

impl fmt::Display for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// An agreed view. Version 0 stands for a node that has none yet.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct View {
    pub(crate) version: u8,
    pub(crate) members: Nodes,
    /// The list that a joint view leads to. `None` in a stable view.
    pub(crate) target: Option<Nodes>,
    /// Grants under this view count from here at least.
    pub(crate) floor: u8,
}

impl View {
    pub(crate) fn includes(self, node: usize) -> bool {
        self.members.contains(node) || self.target.is_some_and(|target| target.contains(node))
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "view {} {}", self.version, self.members)?;
        self.target.map_or(Ok(()), |target| write!(f, " + {target}"))
    }
}
