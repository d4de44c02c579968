//! The layout of the help. `-h` fits on one screen and shows only the common options. `--help` shows all options,
//! grouped under headings.

use std::ffi::OsString;

use clap::{Arg, Command};

/// The options that `-h` shows, in display order. Each summary must fit next to the option's name in 80 columns.
const SHORT_HELP: &[(&str, &str)] = &[
    ("node", "The nodes, such as redis://localhost"),
    ("wait", "How long to wait for the lock"),
    ("no-wait", "Try once, without waiting"),
    (
        "conflict-exit-code",
        "Exit with CODE, not 75, if the lock is held",
    ),
    ("ttl", "Lock lifetime after a crash"),
    ("once-per", "Run once per day, week, month, year or 1h"),
    ("shared", "Hold the lock as one of several readers"),
    ("permits", "Hold one of N permits of a semaphore"),
    ("max-hold", "Give the lock up after this time"),
    ("listen", "HTTP listen address"),
    ("all", "Exit with 0 only if all nodes grant locks"),
    ("strict", "Exit with 1 for warnings, too"),
    ("holders", "Count the locks of each holder"),
    ("leaked", "List only what needs attention"),
    ("marks", "Also list the marks of scheduled jobs"),
    ("forget", "Delete the record of a retired job"),
    ("watch", "Print a line for each change"),
    ("owner", "The owner, as `quorlock show` prints it"),
    ("now", "Delete the keys without asking the holder"),
    ("mark", "Delete this mark of a scheduled job"),
    ("to", "change: the whole new list"),
    ("add", "change: add these nodes"),
    ("remove", "change: remove these nodes"),
    ("replace", "change: remove one node and add another"),
    ("dry-run", "change: only show the plan"),
    ("yes", "Do not ask"),
    ("every", "How often to refresh"),
    ("duration", "How long each measurement takes"),
    ("tasks", "Concurrent tasks"),
    ("chart", "Draw the results into this SVG file"),
    ("nodes", "How many masters"),
    ("sentinel", "Start one Sentinel group instead"),
    ("cluster", "Start one cluster of N shards instead"),
    ("export", "Print a line for the shell to evaluate"),
    ("testbed", "Try it out on temporary local nodes"),
    ("quiet", "Print only results and errors"),
    ("json", "Print events and results as JSON"),
];

/// The headings of `--help` and their options, in display order. Options that are not listed here come first, under
/// "Options".
const HELP_GROUPS: &[(&str, &[&str])] = &[
    ("Nodes", &["node", "testbed", "key-prefix"]),
    (
        "Waiting",
        &["wait", "no-wait", "head-start", "conflict-exit-code"],
    ),
    (
        "Lock",
        &[
            "ttl",
            "shared",
            "exclusive",
            "permits",
            "max-hold",
            "min-hold",
            "name",
            "note",
            "no-fencing",
            "counter-retention",
        ],
    ),
    (
        "Scheduled jobs",
        &[
            "once-per",
            "tz",
            "overdue-after",
            "once-for",
            "remember",
            "attempts",
        ],
    ),
    ("Supervision", &["kill-after", "signal", "hide-nodes"]),
    (
        "Nodes that lose data",
        &[
            "guard-wait",
            "guard-window",
            "no-restart-guard",
            "accept-eviction",
            "acknowledged-by",
            "acknowledged-within",
        ],
    ),
    (
        "Connections",
        &[
            "connect-timeout",
            "connect-grace",
            "address-map",
            "follow-changes",
        ],
    ),
    (
        "Passwords and TLS",
        &[
            "password-file",
            "credentials-command",
            "sentinel-password-file",
            "tls-ca",
            "tls-server-name",
            "tls-cert",
            "tls-key",
        ],
    ),
    (
        "Output and configuration",
        &["verbose", "quiet", "json", "config"],
    ),
];

/// Configures `cli` for the long help if `argv` contains `--help` or `help`, and for the short help otherwise.
pub(super) fn lay_out(cli: Command, argv: &[OsString]) -> Command {
    let mut own_arguments = argv.iter().take_while(|word| *word != "--");
    if own_arguments.any(|word| word == "--help" || word == "help") {
        long_help(cli)
    } else {
        short_help(cli)
    }
}

fn long_help(mut command: Command) -> Command {
    for (heading, names) in HELP_GROUPS {
        for (position, name) in names.iter().enumerate() {
            let found = command
                .get_arguments()
                .find(|option| option.get_long() == Some(name));
            let Some(id) = found.map(|option| option.get_id().clone()) else {
                continue;
            };
            // clap sorts headings by their first option, and `mut_arg` moves an option to the end. The headings
            // therefore appear in the order of this loop.
            command = command.mut_arg(id, |option| option.help_heading(*heading).display_order(position));
        }
    }
    command.mut_subcommands(long_help)
}

fn short_help(command: Command) -> Command {
    command
        .after_help("--help has all options, their variables, and the exit codes.")
        .mut_args(summarise)
        .mut_subcommands(short_help)
}

/// Shortens an argument's help for `-h`. A positional argument keeps its first sentence, a common option gets its
/// summary from [`SHORT_HELP`], and any other option is hidden.
fn summarise(option: Arg) -> Arg {
    let option = option.hide_env(true);
    let Some(name) = option.get_long() else {
        let help = option.get_help().map(ToString::to_string).unwrap_or_default();
        return option.help(help.split(". ").next().unwrap_or_default().to_owned());
    };
    let Some(position) = SHORT_HELP.iter().position(|(common, _)| *common == name) else {
        return option.hide_short_help(true);
    };
    // Re-add the visible aliases as hidden ones. They must still parse, because they may precede `-h` on the command
    // line.
    let aliases = option.get_all_aliases().unwrap_or_default();
    let aliases: Vec<String> = aliases.into_iter().map(str::to_owned).collect();
    option
        .alias(None)
        .aliases(aliases)
        .help(SHORT_HELP[position].1)
        .display_order(position)
}
