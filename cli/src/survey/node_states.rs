//! Checks each node's health with a test write, and determines whether a quorum of nodes can grant locks.
//!
//! Formats the result as text and as JSON, for `status`, `top` and `exporter`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use quorlock::cli::{FaultExt, GUARD_CAUSES, GuardAdvice, RedlockExt, guard_pause, seconds};
use quorlock::node::{Fault, Unfit, Warning};
use quorlock::{NodeStatus, Redlock};
use serde_json::{Value, json};

use crate::connect::nodes;
use crate::exit;
use crate::output::format::millis;

/// The health of one node: one line in the output of `quorlock status`.
pub(crate) struct Line {
    pub(crate) node: String,
    /// The index of the node's partition. Always 0 unless a cluster is partitioned.
    pub(crate) partition: usize,
    pub(crate) up: bool,
    /// Why the node is down, or grants no locks although it is up.
    pub(crate) fault: Option<Fault>,
    /// Whether the node set is known to have been in use.
    pub(crate) was_used: bool,
    /// The key prefix to which this health applies.
    pub(crate) key_prefix: String,
    pub(crate) warnings: Vec<Warning>,
    /// The round-trip time of the test write. `None` if the write failed or the node is down.
    pub(crate) write: Option<Duration>,
}

impl Line {
    /// Returns the warnings for the text. Those about persistence are left to the JSON and to `doctor`.
    fn shown_warnings(&self) -> impl Iterator<Item = &Warning> {
        self.warnings
            .iter()
            .filter(|warning| !warning.is_about_persistence)
    }

    /// Describes the node's state, such as `up` or the reason why it is down.
    pub(crate) fn words(&self) -> String {
        match (self.up, &self.fault) {
            (true, None) => "up".to_owned(),
            (true, Some(Fault::NotReplicated { reason })) => {
                format!("up, but its replicas have not acknowledged a write: {reason}")
            }
            (true, Some(fault)) => format!("up, but {fault}"),
            (false, Some(fault)) => fault.to_string(),
            (false, None) => "unknown".to_owned(),
        }
    }

    /// Returns whether the node is up and has no fault.
    pub(crate) fn is_good(&self) -> bool {
        self.up && self.fault.is_none()
    }

    /// Returns the time until the node grants locks. `None` if waiting will not help: the node is down,
    /// rejects writes, or is used by clients with a conflicting node list.
    pub(crate) fn ready_in(&self) -> Option<Duration> {
        match &self.fault {
            _ if !self.up => None,
            None => Some(Duration::ZERO),
            Some(fault) => fault.gives_locks_in(),
        }
    }
}

/// Whether a quorum of nodes can grant locks, now or once restarted nodes may vote again.
pub(crate) struct Verdict {
    /// How many nodes must grant a lock: a majority of one partition.
    quorum: usize,
    partitions: usize,
    /// How many partitions have no quorum now.
    unready_partitions: usize,
    /// How many partitions have a node that grants no locks, and would lose their quorum with one more such
    /// node.
    partitions_at_risk: usize,
    up: usize,
    /// How many nodes can grant locks now.
    pub(crate) ready: usize,
    /// The time until every partition has a quorum that can grant locks. `None` if waiting will not produce a quorum.
    quorum_in: Option<Duration>,
    /// Whether refused logins alone prevent a quorum.
    is_login_refused: bool,
}

impl Verdict {
    pub(crate) fn of(lines: &[Line]) -> Verdict {
        let partitions = lines.chunk_by(|one, other| one.partition == other.partition);
        let times: Vec<Option<Duration>> = partitions.clone().map(time_until_quorum).collect();
        // Each partition needs its own quorum, so take the longest wait. If any partition will not reach a quorum, the result is
        // `None`.
        let longest = times.iter().copied().reduce(|one, other| Some(one?.max(other?)));
        let refusals = lines
            .iter()
            .filter(|line| matches!(line.fault, Some(Fault::Auth { .. })))
            .count();
        Verdict {
            quorum: nodes::quorum(lines.len() / times.len().max(1)),
            partitions: times.len(),
            unready_partitions: times.iter().filter(|time| **time != Some(Duration::ZERO)).count(),
            partitions_at_risk: partitions.filter(|lines| has_used_up_spare_nodes(lines)).count(),
            up: lines.iter().filter(|line| line.up).count(),
            ready: count_ready(lines),
            quorum_in: longest.flatten(),
            is_login_refused: refusals > 0 && lines.len() - refusals < nodes::quorum(lines.len()),
        }
    }

    /// Describes the quorum size, such as `3 needed`.
    pub(crate) fn needed(&self) -> String {
        match self.partitions {
            0 | 1 => format!("{} needed", self.quorum),
            partitions => format!("{} needed in each of {partitions} partitions", self.quorum),
        }
    }

    /// Returns the verdict's name in JSON output.
    fn name(&self) -> &'static str {
        match self.quorum_in {
            Some(Duration::ZERO) => "quorum",
            Some(_) => "restart_guard",
            None => "no_quorum",
        }
    }

    fn describe_ready_nodes(&self) -> String {
        match self.ready {
            1 => "1 of them grants".to_owned(),
            ready => format!("{ready} of them grant"),
        }
    }

    pub(crate) fn words(&self) -> String {
        let place = match self.partitions {
            0 | 1 => String::new(),
            all => format!(" in {} of {all} partitions", self.unready_partitions),
        };
        match self.quorum_in {
            Some(Duration::ZERO) => "quorum".to_owned(),
            Some(time) => format!("NO QUORUM YET{place}: {}", guard_pause(time, false)),
            None if self.is_login_refused => format!("NO QUORUM{place}: the nodes refused the login"),
            None if self.partitions > 1 || self.ready == self.up => format!("NO QUORUM{place}"),
            None => format!("NO QUORUM: {} locks now", self.describe_ready_nodes()),
        }
    }

    /// Returns the verdict for a person: as [`words`](Self::words), with a warning if the quorum is at risk.
    pub(crate) fn headline(&self) -> String {
        let mut text = self.words();
        if self.is_at_risk() {
            text.push_str(", but no further node may fail");
            if self.partitions > 1 {
                let _ = write!(
                    text,
                    " in {} of {} partitions",
                    self.partitions_at_risk, self.partitions
                );
            }
        }
        text
    }

    /// Returns whether there is a quorum, but some node grants no locks, and the next such node would end the
    /// quorum.
    pub(crate) fn is_at_risk(&self) -> bool {
        self.is_quorum() && self.partitions_at_risk > 0
    }

    /// Returns whether a quorum can grant locks now.
    pub(crate) fn is_quorum(&self) -> bool {
        self.quorum_in == Some(Duration::ZERO)
    }

    /// Returns the CLI's exit code for this verdict.
    pub(crate) fn code(&self) -> u8 {
        if self.is_quorum() {
            exit::OK
        } else {
            exit::NO_QUORUM
        }
    }
}

fn count_ready(lines: &[Line]) -> usize {
    lines
        .iter()
        .filter_map(Line::ready_in)
        .filter(Duration::is_zero)
        .count()
}

/// Returns whether just a quorum of this node set grants locks. A set of one or two nodes never had a node to
/// spare.
fn has_used_up_spare_nodes(lines: &[Line]) -> bool {
    let quorum = nodes::quorum(lines.len());
    quorum < lines.len() && count_ready(lines) == quorum
}

/// Returns the time until a quorum of these nodes, which form one node set, can grant locks. `None` if too few ever will.
fn time_until_quorum(lines: &[Line]) -> Option<Duration> {
    let mut ready_in: Vec<Duration> = lines.iter().filter_map(Line::ready_in).collect();
    ready_in.sort_unstable();
    ready_in.get(nodes::quorum(lines.len()) - 1).copied()
}

/// Sends a test write to each node, and returns each node's health afterwards. With `--acknowledged-by`, the
/// replicas must acknowledge a write, too.
pub(crate) async fn lines(redlock: &Redlock) -> Vec<Line> {
    // Write before reading the connection states, so that a node that goes down during the write is reported
    // as down, without a write time.
    let (written, replicated) = tokio::join!(redlock.check_writes(), redlock.check_replicas());
    let partitions = redlock.partitions().into_iter().enumerate();
    let nodes =
        partitions.flat_map(|(partition, nodes)| nodes.into_iter().map(move |node| (partition, node)));
    nodes
        .zip(written.into_iter().zip(replicated))
        .map(|((partition, node), (written, replicated))| line(node, partition, written, replicated, redlock))
        .collect()
}

fn line(
    node: NodeStatus,
    partition: usize,
    written: Result<Duration, Fault>,
    replicated: Result<(), Fault>,
    redlock: &Redlock,
) -> Line {
    let write = written.as_ref().ok().copied();
    let (up, fault, warnings) = match nodes::warnings(node.state) {
        // Prefer a failed write as the reported fault. The other reasons for excluding a node (a recent restart, another client
        // with a different node list) expire by themselves.
        Ok(warnings) => (
            true,
            written.err().or(replicated.err()).or(node.left_out),
            warnings,
        ),
        Err(fault) => (false, Some(fault), Vec::new()),
    };
    Line {
        node: node.name.to_string(),
        partition,
        up,
        fault,
        was_used: redlock.were_nodes_used(),
        key_prefix: redlock.prefix_of_keys().to_owned(),
        warnings,
        write: if up { write } else { None },
    }
}

fn node_document(line: &Line) -> Value {
    json!({
        "node": line.node, "partition": line.partition, "up": line.up, "reason": line.fault.as_ref().map(Fault::kind),
        "trouble": line.fault.as_ref().map(Fault::to_string),
        "warnings": Vec::from_iter(line.warnings.iter().map(Warning::to_string)),
    })
}

/// Returns the nodes' health and the verdict as a JSON object.
pub(crate) fn document(lines: &[Line], verdict: &Verdict) -> Value {
    let nodes: Vec<_> = lines.iter().map(node_document).collect();
    json!({
        "nodes": nodes, "up": verdict.up, "ready": verdict.ready, "quorum": verdict.quorum,
        "partitions": verdict.partitions, "verdict": verdict.name(), "quorum_in_ms": verdict.quorum_in.map(millis),
    })
}

/// Returns the nodes' health as text: a line for each node, then warnings, the verdict, and advice.
pub(crate) fn text(lines: &[Line], verdict: &Verdict) -> String {
    let mut text = String::new();
    // A warning from a single node is printed below that node. A warning that several nodes share is printed
    // once.
    let mut nodes_by_warning: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in lines {
        for warning in line.shown_warnings() {
            nodes_by_warning
                .entry(&warning.text)
                .or_default()
                .push(&line.node);
        }
    }
    for line in lines {
        if verdict.partitions > 1 {
            let _ = write!(text, "partition {}, ", line.partition);
        }
        // The guard is explained once, below the verdict.
        let guard = line
            .ready_in()
            .filter(|_| line.fault.as_ref().is_some_and(Fault::is_restart_guard));
        let state = guard.map_or_else(
            || line.words(),
            |time| format!("up, restart guard: {} left", seconds(time)),
        );
        let _ = writeln!(text, "{}: {state}", line.node);
        for warning in line.shown_warnings() {
            if verdict.partitions == 1 && nodes_by_warning[warning.text.as_str()].len() == 1 {
                let _ = writeln!(text, "  warning: {warning}");
            }
        }
    }
    for (warning, nodes) in &nodes_by_warning {
        if verdict.partitions == 1 && nodes.len() > 1 {
            let _ = writeln!(text, "warning: {}: {warning}", nodes.join(", "));
        }
    }
    if verdict.partitions > 1 {
        for warning in nodes::merge_slot_warnings(lines.iter().flat_map(Line::shown_warnings)) {
            let _ = writeln!(text, "warning: {warning}");
        }
    }
    let up = verdict.up;
    let needed = verdict.needed();
    let _ = writeln!(
        text,
        "{up} of {} nodes up, {needed}: {}",
        lines.len(),
        verdict.headline()
    );
    let advice = GuardAdvice::of(
        lines.iter().filter_map(|line| line.fault.as_ref()),
        lines.iter().any(|line| line.was_used),
        lines.first().map_or("", |line| &line.key_prefix),
    );
    if let Some(advice) = advice {
        let next_step = if verdict.is_quorum() {
            "It ends by itself".to_owned()
        } else {
            advice.all_remedies()
        };
        let _ = writeln!(text, "The restart guard follows {GUARD_CAUSES}. {next_step}.");
    }
    if lines.iter().any(is_misconfigured) {
        let _ = writeln!(
            text,
            "a node may not vote: connected clients continue without it, but new clients get no locks until its configuration is corrected"
        );
    }
    let conflict = lines.iter().find_map(|line| match &line.fault {
        Some(Fault::OtherNodes(conflict)) => Some(conflict),
        _ => None,
    });
    if let Some(conflict) = conflict {
        let _ = writeln!(text, "{conflict}");
    }
    text
}

/// Returns whether the node may not vote because of a problem with its server that will not go away by itself.
fn is_misconfigured(line: &Line) -> bool {
    match &line.fault {
        Some(Fault::Unfit(unfit)) => !unfit.is_passing() && !matches!(unfit, Unfit::OtherPartitions { .. }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each text is a partition, with `+` for a node that grants locks, and `-` for one that does not.
    fn headline(partitions: &[&str]) -> String {
        let lines = partitions.iter().enumerate().flat_map(|(partition, nodes)| {
            nodes.chars().map(move |node| Line {
                node: String::new(),
                partition,
                up: true,
                fault: (node == '-').then_some(Fault::OutOfMemory),
                was_used: true,
                key_prefix: String::new(),
                warnings: Vec::new(),
                write: None,
            })
        });
        Verdict::of(&Vec::from_iter(lines)).headline()
    }

    #[test]
    fn the_headline_warns_only_if_the_last_spare_node_is_gone() {
        for nodes in ["+", "++", "+++", "++++-"] {
            assert_eq!(headline(&[nodes]), "quorum", "{nodes}");
        }
        for nodes in ["++-", "+++-", "+++--"] {
            assert_eq!(
                headline(&[nodes]),
                "quorum, but no further node may fail",
                "{nodes}"
            );
        }
        assert_eq!(
            headline(&["+++", "-++"]),
            "quorum, but no further node may fail in 1 of 2 partitions"
        );
        assert_eq!(headline(&["+--", "-++"]), "NO QUORUM in 1 of 2 partitions");
    }
}
