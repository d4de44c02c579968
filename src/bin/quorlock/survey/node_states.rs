//! The nodes' states, and whether a quorum of them gives locks.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use quorlock::node::{Fault, Unfit};
use quorlock::{NodeStatus, Redlock};
use serde_json::{Value, json};

use crate::connect::{guard, nodes};
use crate::exit;
use crate::output::format::{millis, short};

/// A node's state, and how long a write took.
pub(crate) struct Line {
    pub(crate) node: String,
    pub(crate) partition: usize,
    pub(crate) up: bool,
    /// Why the node is down, or gives no locks.
    pub(crate) fault: Option<Fault>,
    pub(crate) warnings: Vec<String>,
    /// `None` if the write failed.
    pub(crate) write: Option<Duration>,
}

impl Line {
    /// Returns the state in words.
    pub(crate) fn words(&self) -> String {
        match (self.up, &self.fault) {
            (true, None) => "up".to_owned(),
            (true, Some(fault)) => format!("up, but {fault}"),
            (false, Some(fault)) => fault.to_string(),
            (false, None) => "unknown".to_owned(),
        }
    }

    /// Returns whether nothing is wrong with the node.
    pub(crate) fn is_good(&self) -> bool {
        self.up && self.fault.is_none()
    }

    /// Returns the time until the node gives locks. `None` if it is down or refuses writes, or another list of nodes is in use.
    pub(crate) fn ready_in(&self) -> Option<Duration> {
        match &self.fault {
            _ if !self.up => None,
            None => Some(Duration::ZERO),
            Some(fault) => fault.gives_locks_in(),
        }
    }
}

/// Whether the nodes give locks.
pub(crate) struct Verdict {
    /// How many nodes of its partition a lock needs.
    quorum: usize,
    partitions: usize,
    /// How many partitions give no locks now.
    unready: usize,
    up: usize,
    /// How many nodes give locks now.
    pub(crate) ready: usize,
    /// The time until a quorum gives locks in each partition. `None` if too few nodes will.
    quorum_in: Option<Duration>,
}

impl Verdict {
    pub(crate) fn of(lines: &[Line]) -> Verdict {
        let quorum_in = |lines: &[Line]| {
            let mut ready_in: Vec<Duration> = lines.iter().filter_map(Line::ready_in).collect();
            ready_in.sort_unstable();
            ready_in.get(nodes::quorum(lines.len()) - 1).copied()
        };
        let times = Vec::from_iter(
            lines
                .chunk_by(|one, other| one.partition == other.partition)
                .map(quorum_in),
        );
        let longest = times.iter().copied().reduce(|one, other| Some(one?.max(other?)));
        Verdict {
            quorum: nodes::quorum(lines.len() / times.len().max(1)),
            partitions: times.len(),
            unready: times.iter().filter(|time| **time != Some(Duration::ZERO)).count(),
            up: lines.iter().filter(|line| line.up).count(),
            ready: lines
                .iter()
                .filter_map(Line::ready_in)
                .filter(Duration::is_zero)
                .count(),
            quorum_in: longest.flatten(),
        }
    }

    /// Returns how many nodes a lock needs, in words.
    pub(crate) fn needed(&self) -> String {
        match self.partitions {
            0 | 1 => format!("{} needed", self.quorum),
            partitions => format!("{} needed in each of {partitions} partitions", self.quorum),
        }
    }

    /// Returns the verdict for programs.
    fn name(&self) -> &'static str {
        match self.quorum_in {
            Some(Duration::ZERO) => "quorum",
            Some(_) => "restart_guard",
            None => "no_quorum",
        }
    }

    fn gives(&self) -> String {
        match self.ready {
            1 => "1 of them gives".to_owned(),
            ready => format!("{ready} of them give"),
        }
    }

    pub(crate) fn words(&self) -> String {
        match self.quorum_in {
            Some(Duration::ZERO) => "quorum".to_owned(),
            time if self.partitions > 1 => {
                let which = format!("in {} of {} partitions", self.unready, self.partitions);
                match time {
                    Some(time) => format!(
                        "NO QUORUM YET {which}: all have one in {} (restart guard)",
                        short(time)
                    ),
                    None => format!("NO QUORUM {which}"),
                }
            }
            Some(time) => format!(
                "NO QUORUM YET: {} locks now, a quorum does in {} (restart guard)",
                self.gives(),
                short(time)
            ),
            None if self.ready == self.up => "NO QUORUM".to_owned(),
            None => format!("NO QUORUM: {} locks now", self.gives()),
        }
    }

    /// Returns whether a quorum gives locks now.
    pub(crate) fn is_quorum(&self) -> bool {
        self.quorum_in == Some(Duration::ZERO)
    }

    pub(crate) fn code(&self) -> u8 {
        match self.is_quorum() {
            true => exit::OK,
            false => exit::NO_QUORUM,
        }
    }
}

/// Writes to each node, and returns its state then.
pub(crate) async fn lines(redlock: &Redlock) -> Vec<Line> {
    // Write first, so that a node that is down shows no write time.
    let written = redlock.check_writes().await;
    let partitions = redlock.partitions().into_iter().enumerate();
    let nodes =
        partitions.flat_map(|(partition, nodes)| nodes.into_iter().map(move |node| (partition, node)));
    nodes
        .zip(written)
        .map(|((partition, node), written)| line(node, partition, written))
        .collect()
}

fn line(node: NodeStatus, partition: usize, written: Result<Duration, Fault>) -> Line {
    let write = written.as_ref().ok().copied();
    let (up, fault, warnings) = match nodes::warnings(node.state) {
        // A refused write is reported first: the restart guard and other clients' lists end by themselves.
        Ok(warnings) => (true, written.err().or(node.left_out), warnings),
        Err(fault) => (false, Some(fault), Vec::new()),
    };
    Line {
        node: node.name.to_string(),
        partition,
        up,
        fault,
        warnings,
        write: write.filter(|_| up),
    }
}

pub(crate) fn document(lines: &[Line], verdict: &Verdict) -> Value {
    let node = |line: &Line| {
        json!({
            "node": line.node, "partition": line.partition, "up": line.up, "reason": line.fault.as_ref().map(Fault::kind),
            "trouble": line.fault.as_ref().map(Fault::to_string), "warnings": line.warnings,
        })
    };
    let nodes: Vec<_> = lines.iter().map(node).collect();
    json!({
        "nodes": nodes, "up": verdict.up, "ready": verdict.ready, "quorum": verdict.quorum,
        "partitions": verdict.partitions, "verdict": verdict.name(), "quorum_in_ms": verdict.quorum_in.map(millis),
    })
}

pub(crate) fn text(lines: &[Line], verdict: &Verdict) -> String {
    let mut text = String::new();
    let mut warned: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in lines {
        for warning in &line.warnings {
            warned.entry(warning).or_default().push(&line.node);
        }
    }
    for line in lines {
        if verdict.partitions > 1 {
            let _ = write!(text, "partition {}, ", line.partition);
        }
        let _ = writeln!(text, "{}: {}", line.node, line.words());
        for warning in line.warnings.iter().filter(|_| verdict.partitions == 1) {
            if warned[warning.as_str()].len() == 1 {
                let _ = writeln!(text, "  warning: {warning}");
            }
        }
    }
    for (warning, nodes) in &warned {
        if verdict.partitions == 1 && nodes.len() > 1 {
            let _ = writeln!(text, "warning: {}: {warning}", nodes.join(", "));
        }
    }
    let warnings = lines.iter().flat_map(|line| &line.warnings);
    for warning in nodes::of_slots(warnings.filter(|_| verdict.partitions > 1)) {
        let _ = writeln!(text, "warning: {warning}");
    }
    let (up, needed) = (verdict.up, verdict.needed());
    let _ = writeln!(
        text,
        "{up} of {} nodes up, {needed}: {}",
        lines.len(),
        verdict.words()
    );
    let advice = guard::advice(lines.iter().filter_map(|line| line.fault.as_ref()));
    if !verdict.is_quorum() && !advice.is_empty() {
        let _ = writeln!(text, "the restart guard ends by itself{advice}");
    }
    let is_of_server = |unfit: &Unfit| !unfit.is_passing() && !matches!(unfit, Unfit::OtherPartitions { .. });
    if lines
        .iter()
        .any(|line| matches!(&line.fault, Some(Fault::Unfit(unfit)) if is_of_server(unfit)))
    {
        let _ = writeln!(
            text,
            "a node may not vote: clients that are connected go on without it, new ones get no locks until it is corrected"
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
