//! The exporter's HTML status page, with the nodes, the jobs, the findings of `quorlock doctor` and the locks. The page
//! uses no JavaScript and no external resources, and fits on a phone.

use std::fmt::Write as _;
use std::time::SystemTime;

use quorlock::Inspection;
use quorlock::cli::Finding;

use crate::output::format::{counted, tenths, utc};
use crate::output::holder;
use crate::output::report::escape_control_characters;
use crate::survey::jobs::Job;
use crate::survey::listing::{MAX_SHOWN_JOBS, MAX_SHOWN_LOCKS};
use crate::survey::node_states::{Line, Verdict};
use crate::survey::surveyor::{Findings, Survey};
use crate::survey::{findings, job_text};

const HEAD: &str = "<!doctype html>
<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">
<meta http-equiv=\"refresh\" content=\"15\"><title>quorlock</title>
<style>
:root { color-scheme: light dark; --good: #0a7d33; --warning: #9a6700; --bad: #c21f1f; --line: #8885; }
body { font: 15px/1.45 system-ui, sans-serif; margin: 1rem auto; max-width: 70rem; padding: 0 1rem; }
h1 { font-size: 1.3rem; } h2 { font-size: 1.05rem; margin: 1.5rem 0 .4rem; }
.good { color: var(--good); } .warning { color: var(--warning); } .bad { color: var(--bad); }
ul { list-style: none; margin: 0; padding: 0; }
li { border-top: 1px solid var(--line); padding: .45rem 0; overflow-wrap: anywhere; }
table { border-collapse: collapse; width: 100%; }
th, td { padding: .45rem 1rem .45rem 0; text-align: left; vertical-align: top; overflow-wrap: anywhere; }
tbody tr { border-top: 1px solid var(--line); }
@media (min-width: 40rem) { td:not(:nth-child(3)) { min-width: 8rem; } }
@media (width < 40rem) {
  thead { display: none; } tr { display: block; padding: .45rem 0; }
  td { display: block; padding: 0; } td:nth-child(-n+2) { display: inline-block; padding-right: .6rem; }
}
small { opacity: .75; }
@media (prefers-color-scheme: dark) { :root { --good: #52d07f; --warning: #f0b429; --bad: #ff7b72; } }
</style></head><body>
";

/// A longer table of jobs hides what follows it, so it gets a link past its end.
const JOBS_ON_ONE_SCREEN: usize = 15;

pub(super) fn html(survey: &Survey) -> String {
    let verdict = Verdict::of(&survey.nodes);
    let mut page = HEAD.to_owned();
    let _ = writeln!(
        page,
        "<h1>quorlock: {}</h1>\n<p><small>{}, {}; {}</small></p>",
        headline(survey, &verdict),
        counted(survey.nodes.len(), "node"),
        verdict.needed(),
        utc(SystemTime::now()),
    );
    let check_up = survey
        .findings
        .as_ref()
        .and_then(|findings| findings.found.as_ref().ok());
    let findings = check_up.map_or(&[][..], |check_up| &check_up.findings);
    let nodes = survey.nodes.iter().map(|line| node_item(line, findings));
    write_list(&mut page, "Nodes", nodes);
    write_jobs(&mut page, survey);
    write_findings(&mut page, survey);
    let locks = survey.locks_now();
    if survey.has_seen_all_locks() || !locks.is_empty() {
        write_list(&mut page, &survey.describe_locks(), locks.iter().map(lock_item));
    } else {
        write_paragraph(&mut page, "Locks", &survey.describe_locks());
    }
    if !survey.locks.unread.is_empty() {
        let unread = escape_html(&survey.describe_unread_nodes());
        let _ = writeln!(page, "<p><small>{unread}</small></p>");
    }
    if survey.locks.has_more {
        let _ = writeln!(
            page,
            "<p><small>The first {MAX_SHOWN_LOCKS}: <code>quorlock locks</code> lists all.</small></p>"
        );
    }
    page.push_str("</body></html>\n");
    page
}

/// Says whether the nodes grant locks, how many jobs need attention, and whether jobs may be missing.
fn headline(survey: &Survey, verdict: &Verdict) -> String {
    let mut parts = vec![if verdict.is_at_risk() {
        span("warning", &verdict.headline())
    } else {
        coloured(verdict.is_quorum(), &verdict.headline())
    }];
    if let Some(jobs) = &survey.locks.jobs {
        let counts = [(jobs.failed, "failed job"), (jobs.overdue, "overdue job")];
        let troubles = counts.into_iter().filter(|(count, _)| *count > 0);
        parts.extend(troubles.map(|(count, noun)| coloured(false, &counted(count, noun))));
    }
    // Without a quorum, the first part already explains an incomplete list.
    if verdict.is_quorum() && survey.are_jobs_uncertain() {
        parts.push(coloured(false, "cannot list all jobs"));
    }
    parts.join(", ")
}

/// Writes the scheduled jobs, unless there are none.
fn write_jobs(page: &mut String, survey: &Survey) {
    let Some(jobs) = survey.locks.jobs.as_ref().filter(|jobs| jobs.count > 0) else {
        return;
    };
    let heading = counted(jobs.count, "scheduled job");
    let _ = writeln!(page, "<h2>{heading}</h2>");
    if jobs.shown.len() > JOBS_ON_ONE_SCREEN {
        page.push_str("<p><small><a href=\"#findings\">Skip to the findings and the locks</a></small></p>\n");
    }
    page.push_str("<table>\n<thead><tr><th>job</th><th>state</th><th>details</th><th>schedule</th></tr></thead>\n<tbody>\n");
    page.extend(jobs.shown.iter().map(job_row));
    page.push_str("</tbody></table>\n");
    if survey.are_jobs_uncertain() {
        page.push_str("<p><small>Too few nodes could be read, so jobs and their last runs may be missing.</small></p>\n");
    }
    if jobs.count > jobs.shown.len() {
        let _ = writeln!(
            page,
            "<p><small>The first {MAX_SHOWN_JOBS}: <code>quorlock jobs</code> lists all.</small></p>"
        );
    }
}

fn job_row(job: &Job) -> String {
    let state = job_text::state(job);
    let needs_attention = job.has_failed() || job.is_overdue();
    let schedule = job.0.recurrence.as_ref().map(job_text::schedule);
    format!(
        "<tr><td><b>{}</b></td><td>{}</td><td>{}</td><td><small>{}</small></td></tr>\n",
        escape_html(&job.0.resource),
        if needs_attention {
            coloured(false, &state)
        } else {
            escape_html(&state)
        },
        escape_html(&job_text::line(job)),
        escape_html(&schedule.unwrap_or_default())
    )
}

fn write_findings(page: &mut String, survey: &Survey) {
    page.push_str("<div id=\"findings\"></div>\n");
    let Some(Findings { at, found }) = survey.findings.as_deref() else {
        return write_paragraph(page, "Findings", "the first check has not finished yet");
    };
    let heading = format!("Findings at {}", utc(*at));
    match found {
        Ok(check_up) => {
            let sections = findings::sections(check_up);
            let items = sections
                .iter()
                .flat_map(|(nodes, findings)| findings.iter().map(|finding| finding_item(nodes, finding)));
            write_list(page, &heading, items);
        }
        Err(error) => write_paragraph(page, &heading, error),
    }
}

/// Writes a heading and a list, or "none" if there are no items. `heading` and `items` must already be valid HTML.
fn write_list(page: &mut String, heading: &str, items: impl Iterator<Item = String>) {
    let _ = writeln!(page, "<h2>{heading}</h2>\n<ul>");
    let mut items = items.peekable();
    if items.peek().is_none() {
        page.push_str("<li><small>none</small></li>\n");
    }
    for item in items {
        let _ = writeln!(page, "<li>{item}</li>");
    }
    page.push_str("</ul>\n");
}

fn write_paragraph(page: &mut String, heading: &str, text: &str) {
    let _ = writeln!(
        page,
        "<h2>{heading}</h2>\n<p><small>{}</small></p>",
        escape_html(text)
    );
}

fn finding_item(nodes: &str, finding: &Finding) -> String {
    format!(
        "<b>{}</b>: {}: {}<br><small>{}</small>",
        finding.severity.name(),
        escape_html(nodes),
        escape_html(&finding.seen),
        escape_html(&finding.advice)
    )
}

/// Leaves out the node's warnings that `findings` state, too.
fn node_item(line: &Line, findings: &[Finding]) -> String {
    let write = line
        .write
        .map(|time| format!(" <small>a write takes {}</small>", tenths(time)));
    let is_stated = |text: &str| {
        let mut own = findings
            .iter()
            .filter(|finding| finding.node.as_deref() == Some(&line.node));
        own.any(|finding| finding.to_string() == text)
    };
    let warnings: String = line
        .warnings
        .iter()
        .filter(|warning| !is_stated(&warning.text))
        .map(|warning| format!("<br><small>{}</small>", escape_html(&warning.text)))
        .collect();
    format!(
        "<b>{}</b>: {}{}{warnings}",
        escape_html(&line.node),
        coloured(line.is_good(), &line.words()),
        write.unwrap_or_default(),
    )
}

fn lock_item(lock: &Inspection) -> String {
    format!(
        "<b>{}</b>: {}",
        escape_html(&lock.resource),
        escape_html(&holder::line(lock))
    )
}

fn coloured(is_good: bool, text: &str) -> String {
    span(if is_good { "good" } else { "bad" }, text)
}

fn span(class: &str, text: &str) -> String {
    format!("<span class=\"{class}\">{}</span>", escape_html(text))
}

fn escape_html(text: &str) -> String {
    escape_control_characters(text)
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
