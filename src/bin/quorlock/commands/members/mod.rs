//! `quorlock members`: shows the lists of nodes in use, and their clients. `change.rs` changes the set.

mod change;
mod set;

use std::fmt::Write as _;
use std::sync::Arc;

use quorlock::change::Survey;
use quorlock::node::{Fault, Unfit};
use quorlock::{NodeConfig, NodeList, Registrations};
use serde_json::{Value, json};

use crate::args::Members;
use crate::connect::nodes;
use crate::exit::{self, Failure};
use crate::output::format::{counted, millis, short};
use crate::output::out;
use crate::output::report::{Report, escape_control_characters};

pub(crate) async fn members(arguments: Members, report: &Report) -> Result<u8, Failure> {
    if let Some(action) = arguments.action {
        return change::act(action, &arguments, report).await;
    }
    let existing = &arguments.existing;
    let each = nodes::each(&existing.nodes, &nodes::urls(&existing.nodes)?)?;
    let (asked, partitions) = (each.len(), each.first().map_or(1, NodeConfig::partitions));
    let mut proposer = change::proposer(&arguments, Vec::new(), report)?;
    let (found, survey) = tokio::join!(nodes::builder_for(existing)?.registrations(), proposer.survey());
    let mut found = found.map_err(Failure::usage)?;
    // A node with an unreadable or foreign record may not show all lists.
    for node in survey.nodes() {
        if let Some(
            fault @ (Fault::UnknownFormat { .. }
            | Fault::Unfit(Unfit::OtherRecord { .. } | Unfit::OtherPartitions { .. })),
        ) = &node.fault
            && found.faults.iter().all(|(other, _)| *other != node.address)
        {
            found.faults.push((node.address.clone(), fault.clone()));
        }
    }
    out::print(
        report,
        || document(&found, &survey),
        || text(&found, &survey, asked, partitions),
    )?;
    Ok(code(&found, asked))
}

fn code(found: &Registrations, asked: usize) -> u8 {
    match () {
        () if has_other_partitions(found) => exit::MISCONFIGURED,
        () if found.faults.len() >= asked => exit::NO_QUORUM,
        () if found.has_conflict => exit::MISCONFIGURED,
        () => exit::OK,
    }
}

fn has_other_partitions(found: &Registrations) -> bool {
    let mut faults = found.faults.iter();
    faults.any(|(_, fault)| matches!(fault, Fault::Unfit(Unfit::OtherPartitions { .. })))
}

fn document(found: &Registrations, survey: &Survey) -> Value {
    let list = |list: &NodeList| {
        json!({
            "nodes": words(&list.nodes), "clients": words(&list.clients), "registered_on": words(&list.registered_on),
            "remaining_ms": millis(list.remaining), "partition": list.partition,
        })
    };
    let lists: Vec<_> = found.lists.iter().map(list).collect();
    json!({
        "lists": lists, "has_conflict": found.has_conflict, "faults": faults(&found.faults), "unlisted": faults(&found.unlisted),
        "set": set::document(survey),
    })
}

fn faults(faults: &[(Arc<str>, Fault)]) -> Vec<Value> {
    let faults = faults.iter();
    faults
        .map(|(node, fault)| json!({ "node": &**node, "reason": fault.kind(), "trouble": fault.to_string() }))
        .collect()
}

fn words(list: &[Arc<str>]) -> Vec<&str> {
    list.iter().map(|word| &**word).collect()
}

fn text(found: &Registrations, survey: &Survey, asked: usize, partitions: usize) -> String {
    let mut text = String::new();
    for list in &found.lists {
        if partitions > 1 {
            let _ = write!(text, "partition {}, ", list.partition);
        }
        let _ = writeln!(
            text,
            "{}: {}",
            counted(list.nodes.len(), "node"),
            list.nodes.join(", ")
        );
        let _ = writeln!(
            text,
            "  registered on {} of {}, expires in {} unless renewed",
            list.registered_on.len(),
            asked / partitions,
            short(list.remaining)
        );
        for client in &list.clients {
            let _ = writeln!(text, "  {}", escape_control_characters(client));
        }
    }
    for (node, fault) in &found.faults {
        let _ = writeln!(text, "{node}: {fault}");
    }
    for (node, fault) in &found.unlisted {
        let _ = writeln!(text, "{node}: clients are not listed: {fault}");
    }
    if !found.has_conflict && (survey.view().version() > 0 || survey.proposed().is_some()) {
        return text + &set::text(survey);
    }
    let of_partitions = found
        .lists
        .chunk_by(|one, other| one.partition == other.partition);
    let verdict = match of_partitions.map(<[_]>::len).max().unwrap_or(0) {
        _ if has_other_partitions(found) => "clients with this number of partitions get no locks",
        _ if found.faults.len() >= asked => "no node could be asked",
        0 => "no list of nodes is in use: no client takes locks on these nodes",
        1 if partitions > 1 => "one list of nodes is in use in each of these partitions",
        1 => "one list of nodes is in use",
        _ if found.has_conflict => {
            "MORE THAN ONE LIST OF NODES IS IN USE: two lists could give one lock to two clients, so clients of the later list \
             get no locks. Let all clients use the same list"
        }
        _ => "one set of nodes is in use, by different names: use the same names in all clients",
    };
    let _ = writeln!(text, "{verdict}");
    text
}
