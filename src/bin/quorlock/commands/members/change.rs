//! `quorlock members change`, `finish` and `undo`.

use std::io::{Write, stderr};
use std::sync::Arc;

use quorlock::change::{ChangeError, Plan, Proposer, Step};
use quorlock::node::Fault;
use quorlock::{NodeConfig, RedlockBuilder};
use serde_json::json;

use super::set;
use crate::args::{Members, MembersAction};
use crate::connect::nodes;
use crate::exit::{self, Failure};
use crate::output::event::{Event, Weight};
use crate::output::report::Report;
use crate::output::{out, question};

pub(super) async fn act(action: MembersAction, arguments: &Members, report: &Report) -> Result<u8, Failure> {
    let edit = Edit::of(arguments)?;
    let names_a_change =
        !edit.added.is_empty() || !edit.removed.is_empty() || arguments.pin || arguments.no_pin;
    if action == MembersAction::Change && !names_a_change {
        return Err(Failure::usage(
            "name the change: --to, --add, --remove, --replace, --pin or --no-pin",
        ));
    }
    if action != MembersAction::Change && (names_a_change || arguments.dry_run || arguments.no_finish) {
        return Err(Failure::usage(
            "only `members change` takes the options of a change",
        ));
    }
    if arguments.force {
        report.print(&Event::Log {
            weight: Weight::Warning,
            text: set::FORCED,
        });
    }
    let mut proposer = proposer(arguments, edit.added.clone(), report)?;
    let before = proposer.survey().await.view().clone();
    let plan = match action {
        MembersAction::Change => {
            let target = edit.apply(before.members(), arguments)?;
            match proposer.plan(target).await {
                Ok(plan) => Some(plan),
                Err(error) => return Err(failure(error, &mut proposer).await),
            }
        }
        MembersAction::Finish | MembersAction::Undo => None,
    };
    if let Some(plan) = plan.as_ref().filter(|_| arguments.dry_run) {
        let document = || json!({"outcome": "planned", "plan": set::plan_document(plan), "set": set::document(&plan.survey)});
        let warnings = set::warnings(plan)
            .into_iter()
            .map(|text| format!("warning: {text}\n"));
        let text = || set::plan_text(plan) + &String::from_iter(warnings);
        return out::print(report, document, text).map(|()| exit::OK);
    }
    if !is_confirmed(plan.as_ref().filter(|plan| !plan.is_done()), arguments, report).await? {
        let _ = writeln!(stderr(), "not changed");
        return Ok(exit::OK);
    }
    let (outcome, after) = match &plan {
        Some(plan) if arguments.no_finish => ("begun", proposer.begin(plan).await),
        Some(plan) => ("finished", proposer.carry_out(plan).await),
        None if action == MembersAction::Undo => ("undone", proposer.undo().await),
        None => ("finished", proposer.finish().await),
    };
    report.progress(None);
    let outcome = match after {
        Ok(after) if after == before => "unchanged",
        Ok(_) => outcome,
        Err(error) => return Err(failure(error, &mut proposer).await),
    };
    let survey = proposer.survey().await;
    // Repeat the warnings: the operator hands out the new list next.
    for text in &plan.as_ref().map(set::prefix_warnings).unwrap_or_default() {
        report.event(&Event::Log {
            weight: Weight::Warning,
            text,
        });
    }
    report.flush();
    let document = || json!({"outcome": outcome, "plan": plan.as_ref().map(set::plan_document), "set": set::document(&survey)});
    out::print(report, document, || format!("{outcome}; {}", set::text(&survey)))?;
    Ok(exit::OK)
}

/// Returns a proposer that reports its steps.
pub(super) fn proposer(
    arguments: &Members,
    spare: Vec<NodeConfig>,
    report: &Report,
) -> Result<Proposer, Failure> {
    let builder = spare.into_iter().fold(
        nodes::builder_for(&arguments.existing)?,
        RedlockBuilder::spare_node,
    );
    let builder = arguments
        .guard_window
        .into_iter()
        .fold(builder, RedlockBuilder::guard_window);
    let report = report.clone();
    let on_step = move |step: Step| {
        report.event(&Event::Changing(&step));
        report.progress(match step {
            Step::WaitsForLeftovers(_) => Some((0, 3, "old keys")),
            Step::WaitsForGuard(_) => Some((0, 3, "restart guard")),
            Step::Transfers => Some((1, 3, "tokens")),
            Step::WaitsForLeases(_) => Some((2, 3, "leases")),
            _ => None,
        });
    };
    let proposer = builder.proposer().map_err(|error| nodes::not_connected(&error))?;
    let pin = (arguments.pin || arguments.no_pin).then_some(arguments.pin);
    Ok(pin
        .into_iter()
        .fold(proposer, Proposer::pin)
        .force(arguments.force)
        .on_step(on_step))
}

/// Shows the plan. Asks before a change, and before anything that is forced.
async fn is_confirmed(plan: Option<&Plan>, arguments: &Members, report: &Report) -> Result<bool, Failure> {
    let text = plan.map(set::plan_text).unwrap_or_default();
    let warnings = plan.map(set::warnings).unwrap_or_default();
    let lines = text.lines().map(|text| (Weight::Notice, text));
    for (weight, text) in lines.chain(warnings.iter().map(|text| (Weight::Warning, &**text))) {
        let line = Event::Log { weight, text };
        if arguments.yes {
            report.event(&line)
        } else {
            report.print(&line)
        }
    }
    if arguments.yes || plan.is_none() && !arguments.force {
        return Ok(true);
    }
    if !question::is_possible() {
        return Err(Failure::usage(
            "not on a terminal, so nobody can be asked: give --yes",
        ));
    }
    report.flush();
    Ok(question::ask("Go on? [y/N] ".to_owned()).await)
}

/// The nodes that the options name.
struct Edit {
    added: Vec<NodeConfig>,
    removed: Vec<NodeConfig>,
}

impl Edit {
    fn of(arguments: &Members) -> Result<Edit, Failure> {
        let mut added = [nodes::split(&arguments.to)?, nodes::split(&arguments.add)?].concat();
        let mut removed = nodes::split(&arguments.remove)?;
        for pair in &arguments.replace {
            // A URL may contain "=", too.
            let at = pair.rfind("://").and_then(|scheme| pair[..scheme].rfind('='));
            let at = at.ok_or_else(|| Failure::usage("--replace takes two URLs: redis://OLD=redis://NEW"))?;
            removed.push(pair[..at].to_owned());
            added.push(pair[at + 1..].to_owned());
        }
        let configs = |urls| nodes::configs(&arguments.existing.nodes, urls);
        Ok(Edit {
            added: configs(&added)?,
            removed: configs(&removed)?,
        })
    }

    /// Returns the new list. The same options give the same list again, during the change and after it.
    fn apply(&self, mut members: Vec<Arc<str>>, arguments: &Members) -> Result<Vec<Arc<str>>, Failure> {
        let (mut added, removed) = (addresses(&self.added), addresses(&self.removed));
        if !arguments.to.is_empty() {
            return Ok(added);
        }
        let nodes = &arguments.existing.nodes;
        let given = addresses(&nodes::configs(nodes, &nodes::urls(nodes)?)?);
        if let Some(unknown) = removed
            .iter()
            .find(|node| !members.contains(node) && !given.contains(node))
        {
            return Err(Failure::usage(format!(
                "{unknown} is no member; the members are {}",
                members.join(", ")
            )));
        }
        members.retain(|member| !removed.contains(member));
        added.retain(|node| !members.contains(node));
        Ok([members, added].concat())
    }
}

fn addresses(configs: &[NodeConfig]) -> Vec<Arc<str>> {
    configs.iter().map(|config| config.name().clone()).collect()
}

/// Turns the error into a failure that names the command to run next.
async fn failure(error: ChangeError, proposer: &mut Proposer) -> Failure {
    let code = match error {
        ChangeError::Config(_) => return Failure::usage(error),
        ChangeError::Unavailable {
            fault: Fault::Unfit(_),
            ..
        } => exit::MISCONFIGURED,
        ChangeError::NoQuorum { .. }
        | ChangeError::Unavailable { .. }
        | ChangeError::MarksUnread { .. }
        | ChangeError::UnknownFormat { .. } => exit::NO_QUORUM,
        ChangeError::OtherChange(_) | ChangeError::Outbid => exit::HELD,
        _ => exit::MISCONFIGURED,
    };
    let advice = match &error {
        ChangeError::OtherSet { node, view } => {
            let is_named =
                view.members().contains(node) || view.target().is_some_and(|list| list.contains(node));
            (!is_named).then_some("If no client of that set lists the node, --force takes it with its data")
        }
        // These errors say what to do, and no other command would help.
        ChangeError::MarksUnread { .. } | ChangeError::Outbid => None,
        _ => proposer.survey().await.way_out().map(set::advice),
    };
    let advice = advice.map(|advice| format!("{advice}. ")).unwrap_or_default();
    Failure::new(
        code,
        format!("{error}. {advice}`quorlock members` shows the state of the set"),
    )
}
