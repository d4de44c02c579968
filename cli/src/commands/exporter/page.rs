//! The exporter's HTML status page, with the nodes, the findings of `quorlock doctor`, the locks and the jobs. The page
//! uses no JavaScript and no external resources, and fits on a phone.

use std::fmt::Write as _;
use std::time::SystemTime;

use quorlock::Inspection;
use quorlock::cli::Finding;

use crate::output::format::{counted, tenths, utc};
use crate::output::holder;
use crate::output::report::escape_control_characters;
use crate::survey::job_text;
use crate::survey::jobs::Job;
use crate::survey::listing::{MAX_SHOWN_JOBS, MAX_SHOWN_LOCKS};
use crate::survey::node_states::{Line, Verdict};
use crate::survey::surveyor::{Findings, Survey};

const HEAD: &str = "<!doctype html>
<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">
<meta http-equiv=\"refresh\" content=\"15\"><title>quorlock</title>
<style>
:root { color-scheme: light dark; --good: #0a7d33; --bad: #c21f1f; --line: #8885; }
body { font: 15px/1.45 system-ui, sans-serif; margin: 1rem auto; max-width: 70rem; padding: 0 1rem; }
h1 { font-size: 1.3rem; } h2 { font-size: 1.05rem; margin: 1.5rem 0 .4rem; }
.good { color: var(--good); } .bad { color: var(--bad); }
ul { list-style: none; margin: 0; padding: 0; }
li { border-top: 1px solid var(--line); padding: .45rem 0; overflow-wrap: anywhere; }
small { opacity: .75; }
@media (prefers-color-scheme: dark) { :root { --good: #52d07f; --bad: #ff7b72; } }
</style></head><body>
";

pub(super) fn html(survey: &Survey) -> String {
    let verdict = Verdict::of(&survey.nodes);
    let mut page = HEAD.to_owned();
    let _ = writeln!(
        page,
        "<h1>quorlock: <span class=\"{}\">{}</span></h1>\n<p><small>{}, {}; {}</small></p>",
        css_class(verdict.is_quorum()),
        escape_html(&verdict.words()),
        counted(survey.nodes.len(), "node"),
        verdict.needed(),
        utc(SystemTime::now()),
    );
    write_list(&mut page, "Nodes", survey.nodes.iter().map(node_item));
    match survey.findings.as_deref() {
        None => write_paragraph(&mut page, "Findings", "the first check has not finished yet"),
        Some(Findings { at, found }) => {
            let heading = format!("Findings at {}", utc(*at));
            match found {
                Ok(found) => write_list(&mut page, &heading, found.findings.iter().map(finding_item)),
                Err(error) => write_paragraph(&mut page, &heading, error),
            }
        }
    }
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
    write_jobs(&mut page, survey);
    page.push_str("</body></html>\n");
    page
}

/// Writes the scheduled jobs, unless there are none.
fn write_jobs(page: &mut String, survey: &Survey) {
    let Some(jobs) = survey.locks.jobs.as_ref().filter(|jobs| jobs.count > 0) else {
        return;
    };
    let heading = counted(jobs.count, "scheduled job");
    write_list(page, &heading, jobs.shown.iter().map(job_item));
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

fn job_item(job: &Job) -> String {
    let mut line = escape_html(&job_text::line(job));
    if job.has_failed() || job.is_overdue() {
        line = format!("<span class=\"{}\">{line}</span>", css_class(false));
    }
    let schedule = job.0.recurrence.as_ref().map(job_text::schedule);
    format!(
        "<b>{}</b>: {line} <small>{}</small>",
        escape_html(&job.0.resource),
        escape_html(&schedule.unwrap_or_default())
    )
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

fn finding_item(finding: &Finding) -> String {
    let node = finding.node.as_deref().unwrap_or("the set of nodes");
    format!(
        "<b>{}</b>: {}: {}<br><small>{}</small>",
        finding.severity.name(),
        escape_html(node),
        escape_html(&finding.seen),
        escape_html(&finding.advice)
    )
}

fn node_item(line: &Line) -> String {
    let write = line
        .write
        .map(|time| format!(" <small>a write takes {}</small>", tenths(time)));
    let warnings: String = line
        .warnings
        .iter()
        .map(|warning| format!("<br><small>{}</small>", escape_html(&warning.text)))
        .collect();
    format!(
        "<b>{}</b>: <span class=\"{}\">{}</span>{}{warnings}",
        escape_html(&line.node),
        css_class(line.is_good()),
        escape_html(&line.words()),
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

fn css_class(is_good: bool) -> &'static str {
    if is_good { "good" } else { "bad" }
}

fn escape_html(text: &str) -> String {
    escape_control_characters(text)
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
