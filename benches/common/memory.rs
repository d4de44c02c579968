//! The memory of this process, on Linux.

use super::Outcome;

/// Returns the resident memory without mapped files, such as the program's code.
pub(crate) fn anonymous_kib() -> Outcome<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    Ok(line.ok_or("no RssAnon")?.trim_end_matches("kB").trim().parse()?)
}
