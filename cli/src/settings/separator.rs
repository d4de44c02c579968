//! Suggests a fix for a command line in the manner of flock(1): without `--` before the child command, as in
//! `quorlock run job echo hello`, with an option that only flock has, or with a file descriptor.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command};

/// Returns a tip for an unexpected argument.
pub(super) fn tip(error: &clap::Error, argv: &[OsString], cli: &Command) -> Option<&'static str> {
    if error.kind() != ErrorKind::UnknownArgument || !takes_command(argv, cli) {
        return None;
    }
    let Some(ContextValue::String(unexpected)) = error.get(ContextKind::InvalidArg) else {
        return None;
    };
    Some(match &**unexpected {
        "-c" | "--command" => "for a shell command, write -- sh -c",
        "-o" | "--close" => "the command never inherits the lock, so leave this option out",
        "-F" | "--no-fork" => "quorlock has to stay to renew the lease, so leave this option out",
        "-u" | "--unlock" => "the lock is released when the command ends, so leave this option out",
        word if word.starts_with('-') || argv.iter().any(|word| word == "--") => return None,
        _ => "put -- before the command",
    })
}

/// Returns a tip for `quorlock run -n 9`, where a number stands for the lock, and no command follows.
pub(super) fn descriptor_tip(error: &clap::Error, argv: &[OsString], cli: &Command) -> Option<&'static str> {
    if error.kind() != ErrorKind::MissingRequiredArgument {
        return None;
    }
    let with_command = argv.iter().cloned().chain(["--".into(), "true".into()]);
    let matches = cli.clone().try_get_matches_from(with_command).ok()?;
    let resource = matches.subcommand_matches("run")?.get_raw("resource")?.next()?;
    resource.to_str()?.parse::<u16>().ok()?;
    Some("a file descriptor cannot hold the lock: see 'A script that takes its own lock' in the manual")
}

/// Returns whether the subcommand in `argv` runs what follows `--`.
fn takes_command(argv: &[OsString], cli: &Command) -> bool {
    let subcommand = argv.iter().skip(1).find_map(|word| cli.find_subcommand(word));
    subcommand.is_some_and(|subcommand| subcommand.get_arguments().any(Arg::is_last_set))
}
