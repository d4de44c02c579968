//! Reads Redis passwords from `--password-file` or from the output of `--credentials-command`.

use std::fs;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use quorlock::cli::{self, typed};
use quorlock::{Credentials, CredentialsProvider};

use super::shell;
use crate::args::variables::{CREDENTIALS_COMMAND, PASSWORD_FILE, SENTINEL_PASSWORD_FILE};
use crate::args::{Nodes, origins};
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;

/// Stands for a failure of the credentials command in a text that others can read.
pub(crate) const FAILURE_IN_PUBLIC: &str = "the command has failed, and the log of this process says why";
/// A failing command runs several times a second, so [`FailureLog`] prints only one failure in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The providers that the options configure. Without one, any password comes from the node's URL.
pub(crate) struct Providers {
    pub(crate) of_nodes: Option<CredentialsProvider>,
    pub(crate) of_sentinels: Option<CredentialsProvider>,
}

static PROVIDERS: OnceLock<Providers> = OnceLock::new();
static FAILURE_LOG: OnceLock<FailureLog> = OnceLock::new();

/// Prints the failures of the credentials command, in place of the nodes' faults.
struct FailureLog {
    report: Report,
    last_printed: Mutex<Option<Instant>>,
}

impl FailureLog {
    fn print(&self, failure: &str) {
        let mut last_printed = self.last_printed.lock().unwrap_or_else(PoisonError::into_inner);
        if last_printed.is_some_and(|time| time.elapsed() < LOG_INTERVAL) {
            return;
        }
        *last_printed = Some(Instant::now());
        let text = &format!("{} has failed: {failure}", origins::of(CREDENTIALS_COMMAND));
        // Also under `--quiet`, because the faults point to this line.
        let weight = EventLevel::Warning;
        self.report.print(&Event::Log { weight, text });
    }
}

/// Sends the credentials command's stderr only to the log. That output may have secrets, such as the trace of
/// `set -x`, so a process that publishes its nodes' faults must call this before it connects.
pub(crate) fn keep_stderr_out_of_faults(report: &Report) {
    FAILURE_LOG.get_or_init(|| FailureLog {
        report: report.clone(),
        last_printed: Mutex::default(),
    });
}

/// Returns the same providers for all clients of this process, which then share the last good password.
pub(crate) fn providers(nodes: &Nodes) -> &'static Providers {
    PROVIDERS.get_or_init(|| {
        let given_by = |variable| move |provider| cli::given_by(provider, &origins::of(variable));
        let from_file = nodes.password_file.as_ref().map(CredentialsProvider::file);
        let from_command = nodes.credentials_command.clone().map(command_provider);
        let of_sentinels = nodes
            .sentinel_password_file
            .as_ref()
            .map(CredentialsProvider::file);
        Providers {
            of_nodes: from_file
                .map(given_by(PASSWORD_FILE))
                .or(from_command.map(given_by(CREDENTIALS_COMMAND))),
            of_sentinels: of_sentinels.map(given_by(SENTINEL_PASSWORD_FILE)),
        }
    })
}

/// Describes each source whose latest password a server has rejected.
pub(super) fn rejections() -> Vec<String> {
    let providers = PROVIDERS.get().into_iter();
    let providers = providers.flat_map(|providers| [&providers.of_nodes, &providers.of_sentinels]);
    providers.flatten().filter_map(cli::rejection_of).collect()
}

/// Explains the line feed at the end of each password file whose password a server has rejected. Nearly every
/// such file has one, so this is rarely the cause, and only `doctor` mentions it.
pub(crate) fn line_feed_hints(nodes: &Nodes) -> Vec<String> {
    let Providers {
        of_nodes,
        of_sentinels,
    } = providers(nodes);
    let sources = [
        (PASSWORD_FILE, &nodes.password_file, of_nodes),
        (
            SENTINEL_PASSWORD_FILE,
            &nodes.sentinel_password_file,
            of_sentinels,
        ),
    ];
    let hints = sources.into_iter().filter_map(|(variable, file, provider)| {
        cli::rejection_of(provider.as_ref()?)?;
        // A pipe cannot be read again.
        let content = fs::read(file.as_ref().filter(|file| file.is_file())?).ok()?;
        content.ends_with(b"\n").then(|| {
            format!(
                "The file of {} ends in a line feed, which is not sent: if the server has got the same secret \
                 with its line feed, remove that where the secret is stored",
                origins::of(variable)
            )
        })
    });
    hints.collect()
}

/// Returns a provider that runs `script` whenever the client needs credentials.
fn command_provider(script: String) -> CredentialsProvider {
    CredentialsProvider::from_fn(move || {
        let script = script.clone();
        async move { parse_output(&shell::run(&script).await.map_err(for_faults)?) }
    })
}

/// Returns what the nodes' faults say about a `failure` of the command.
fn for_faults(failure: String) -> String {
    let Some(log) = FAILURE_LOG.get() else {
        return failure;
    };
    log.print(&failure);
    FAILURE_IN_PUBLIC.to_owned()
}

/// Parses the output of the credentials command. The first line is the password. An optional second line is
/// the password's lifetime, such as `15m`.
fn parse_output(stdout: &str) -> Result<Credentials, String> {
    // Error messages must not quote stdout, because it contains the password.
    let mut lines = stdout.lines();
    let credentials = Credentials::password(lines.next().unwrap_or_default());
    let Some(lifetime) = lines.next().map(str::trim).filter(|line| !line.is_empty()) else {
        return Ok(credentials);
    };
    let lifetime = typed::duration(lifetime).map_err(
        |_| "the second line of the output is no duration: print the password's lifetime, such as 15m",
    )?;
    Ok(credentials.valid_for(lifetime))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_password_and_lifetime() {
        let alone = Credentials::password("a b");
        let for_minutes = alone.clone().valid_for(Duration::from_secs(900));
        assert_eq!(parse_output("a b\n"), Ok(alone.clone()));
        assert_eq!(parse_output("a b"), Ok(alone));
        assert_eq!(parse_output("a b\n15m\n"), Ok(for_minutes));
    }

    #[test]
    fn errors_omit_password() {
        for (stdout, reason) in [
            ("SECRET\nSECRET\n", "no duration"),
            ("SECRET\n18446744073709551615s 1000ms", "no duration"),
        ] {
            let error = parse_output(stdout).unwrap_err();
            assert!(error.contains(reason) && !error.contains("SECRET"), "{error}");
        }
    }
}
