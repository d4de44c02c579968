//! Groups the findings of `doctor` by the nodes that they concern, so that each is stated once.

use std::collections::BTreeMap;

use quorlock::cli::{CheckUp, CheckedNode, Finding};

/// Groups the findings under headings: those of each single node, those that nodes share, and those of the node set.
pub(crate) fn sections(check_up: &CheckUp) -> Vec<(String, Vec<&Finding>)> {
    let mut sections = Vec::new();
    for node in &check_up.nodes {
        let version = node
            .version
            .as_ref()
            .map(|version| format!(" (version {version})"));
        let master = node.master.as_ref().map(|master| format!(", now on {master}"));
        let heading = format!(
            "{}{}{}",
            node.name,
            master.unwrap_or_default(),
            version.unwrap_or_default()
        );
        let of_node = check_up.findings.iter().filter(|finding| {
            finding.node.as_ref() == Some(&node.name) && nodes_with(check_up, finding).len() == 1
        });
        sections.push((heading, of_node.collect()));
    }
    // Print a finding that several nodes have only once, using the first node's copy.
    let mut shared: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for finding in &check_up.findings {
        let nodes = nodes_with(check_up, finding);
        if nodes.len() > 1 && finding.node.as_deref() == nodes.first().copied() {
            shared.entry(nodes).or_default().push(finding);
        }
    }
    for (nodes, findings) in shared {
        let heading = if nodes.len() == check_up.nodes.len() {
            "each node".to_owned()
        } else {
            nodes.join(", ")
        };
        sections.push((heading, findings));
    }
    let of_set = check_up.findings.iter().filter(|finding| finding.node.is_none());
    sections.push(("the set of nodes".to_owned(), of_set.collect()));
    sections
}

/// Returns the names of the nodes that have a finding identical to this one.
fn nodes_with<'a>(check_up: &'a CheckUp, finding: &Finding) -> Vec<&'a str> {
    check_up
        .nodes
        .iter()
        .filter(|node| has_same_finding(check_up, node, finding))
        .map(|node| &*node.name)
        .collect()
}

fn has_same_finding(check_up: &CheckUp, node: &CheckedNode, finding: &Finding) -> bool {
    check_up.findings.iter().any(|other| {
        other.node.as_ref() == Some(&node.name)
            && other.code == finding.code
            && other.severity == finding.severity
            && other.seen == finding.seen
            && other.advice == finding.advice
    })
}
