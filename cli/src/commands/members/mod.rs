//! `quorlock members`: shows which node lists are in use, and by which clients.
//! A client that has just ended can still be listed.
//!
//! Each client registers its node list on the nodes. Two different lists are dangerous, because each could form its own
//! quorum for the same lock.
//!
//! * `change.rs`: the actions `change`, `finish` and `undo`, which change the node set.
//! * `copy_marks.rs`: the action `copy-marks`.
//! * `format.rs`: formats the node set and the plan of a change as text and JSON.
//! * `job_records.rs`: warns of the jobs' records that could not be copied.
//! * `stranded.rs`: the clients that a change leaves without locks.

mod change;
mod copy_marks;
mod format;
mod job_records;
mod stranded;

use std::fmt::Write as _;
use std::sync::Arc;

use quorlock::change::Survey;
use quorlock::cli::FaultExt;
use quorlock::node::{Fault, Unfit};
use quorlock::{NodeConfig, NodeList, Registrations};
use serde_json::{Value, json};

use crate::args::{Members, MembersAction};
use crate::connect::nodes;
use crate::exit::{self, Failure};
use crate::output::format::{counted, millis, short};
use crate::output::report::{Report, escape_control_characters};
use crate::output::{out, scanning};
use change::Action;

pub(crate) async fn members(arguments: Members, report: &Report) -> Result<u8, Failure> {
    match arguments.action {
        Some(MembersAction::Change) => change::act(Action::Change, &arguments, report).await,
        Some(MembersAction::Finish) => change::act(Action::Finish, &arguments, report).await,
        Some(MembersAction::Undo) => change::act(Action::Undo, &arguments, report).await,
        Some(MembersAction::CopyMarks) => copy_marks::copy_marks(&arguments, report).await,
        None => show(arguments, report).await,
    }
}

async fn show(arguments: Members, report: &Report) -> Result<u8, Failure> {
    let existing = &arguments.existing;
    let configs = nodes::each(&existing.nodes, &nodes::urls(&existing.nodes)?)?;
    let node_count = configs.len();
    let partitions = configs.first().map_or(1, NodeConfig::partitions);
    let mut proposer = change::proposer(&arguments, Vec::new(), report)?;
    let registrations = scanning::show(report, nodes::builder_for(existing)?.registrations());
    let (registrations, survey) = tokio::join!(registrations, proposer.survey());
    let mut registrations = registrations.map_err(Failure::usage)?;
    // Also report nodes whose metadata has an unknown format or belongs to another configuration. The registrations on such a
    // node may have been read incompletely.
    for node in survey.nodes() {
        if let Some(
            fault @ (Fault::UnknownFormat { .. }
            | Fault::Unfit(Unfit::OtherRecord { .. } | Unfit::OtherPartitions { .. })),
        ) = &node.fault
            && registrations
                .faults
                .iter()
                .all(|(other, _)| *other != node.address)
        {
            registrations.faults.push((node.address.clone(), fault.clone()));
        }
    }
    out::print(
        report,
        || document(&registrations, &survey),
        || text(&registrations, &survey, node_count, partitions),
    )?;
    Ok(exit_code(&registrations, node_count))
}

fn exit_code(registrations: &Registrations, node_count: usize) -> u8 {
    if has_other_partitions(registrations) {
        return exit::MISCONFIGURED;
    }
    if registrations.faults.len() >= node_count {
        return exit::NO_QUORUM;
    }
    if registrations.has_conflict {
        return exit::MISCONFIGURED;
    }
    exit::OK
}

/// Returns whether a node is set up for a different number of partitions than this client's URL specifies.
fn has_other_partitions(registrations: &Registrations) -> bool {
    registrations
        .faults
        .iter()
        .any(|(_, fault)| matches!(fault, Fault::Unfit(Unfit::OtherPartitions { .. })))
}

fn document(registrations: &Registrations, survey: &Survey) -> Value {
    let lists: Vec<_> = registrations.lists.iter().map(list_document).collect();
    json!({
        "lists": lists, "has_conflict": registrations.has_conflict, "faults": fault_documents(&registrations.faults), "unlisted": fault_documents(&registrations.unlisted),
        "set": format::document(survey),
    })
}

fn list_document(list: &NodeList) -> Value {
    json!({
        "nodes": as_strs(&list.nodes), "clients": as_strs(&list.clients), "registered_on": as_strs(&list.registered_on),
        "remaining_ms": millis(list.remaining), "partition": list.partition,
    })
}

fn fault_documents(faults: &[(Arc<str>, Fault)]) -> Vec<Value> {
    faults
        .iter()
        .map(|(node, fault)| json!({ "node": &**node, "reason": fault.kind(), "trouble": fault.to_string() }))
        .collect()
}

fn as_strs(list: &[Arc<str>]) -> Vec<&str> {
    list.iter().map(|name| &**name).collect()
}

fn text(registrations: &Registrations, survey: &Survey, node_count: usize, partitions: usize) -> String {
    let mut text = String::new();
    for list in &registrations.lists {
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
            node_count / partitions,
            short(list.remaining)
        );
        for client in &list.clients {
            let _ = writeln!(text, "  {}", escape_control_characters(client));
        }
    }
    for (node, fault) in &registrations.faults {
        let _ = writeln!(text, "{node}: {fault}");
    }
    for (node, fault) in &registrations.unlisted {
        let _ = writeln!(text, "{node}: clients are not listed: {fault}");
    }
    // If the node set has ever been changed, or a change is proposed, end with the node set as stored on the servers, instead of
    // the line about whether all clients use the same node list.
    if !registrations.has_conflict && (survey.view().version() > 0 || survey.proposed().is_some()) {
        return text + &format::text(survey);
    }
    let _ = writeln!(text, "{}", verdict(registrations, node_count, partitions));
    text
}

/// Returns the final line, which states whether all clients use the same node list.
fn verdict(registrations: &Registrations, node_count: usize, partitions: usize) -> &'static str {
    if has_other_partitions(registrations) {
        return "the nodes use another number of partitions than this URL: clients with this number of partitions get no locks";
    }
    if registrations.faults.len() >= node_count {
        return "no node could be queried";
    }
    let max_lists_per_partition = registrations
        .lists
        .chunk_by(|a, b| a.partition == b.partition)
        .map(<[_]>::len)
        .max()
        .unwrap_or(0);
    match max_lists_per_partition {
        0 => "no list of nodes is in use: no client takes locks on these nodes",
        1 if partitions > 1 => "one list of nodes is in use in each of these partitions",
        1 => "one list of nodes is in use",
        _ if registrations.has_conflict => {
            "MORE THAN ONE LIST OF NODES IS IN USE: two lists could give one lock to two clients, so clients of the later list \
             get no locks. Let all clients use the same list"
        }
        _ => {
            "one set of nodes is in use, by different names: use the same names in all clients. Only the sentinels of a group may differ"
        }
    }
}
