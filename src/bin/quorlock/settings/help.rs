//! The layout of the help: `-h` is one screen with the common options, and `--help` has all options in groups.

use std::ffi::OsString;

use clap::{Arg, Command};

/// The options of `-h` in their order, each with a summary that fits beside its name in 80 columns.
const COMMON: &[(&str, &str)] = &[
    ("node", "The nodes, such as redis://localhost"),
    ("wait", "How long to wait for the lock"),
    ("no-wait", "Try once, without waiting"),
    (
        "conflict-exit-code",
        "Exit with CODE, not 75, if the lock is held",
    ),
    ("ttl", "A lock's life after a crash"),
    ("once-per", "Run once per day, week, month, year or 1h"),
    ("shared", "Hold the lock as one of several readers"),
    ("permits", "Hold one of N permits of a semaphore"),
    ("max-hold", "Give the lock up after this time"),
    ("listen", "Where to answer HTTP"),
    ("all", "Exit with 0 only if all nodes give locks"),
    ("strict", "Exit with 1 for warnings, too"),
    ("holders", "Sum up by holder"),
    ("leaked", "List only what needs attention"),
    ("marks", "Also list the marks of scheduled jobs"),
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
    ("tasks", "Tasks at once"),
    ("chart", "Draw the results into this SVG file"),
    ("nodes", "How many masters"),
    ("sentinel", "Start one Sentinel group instead"),
    ("cluster", "Start one cluster of N shards instead"),
    ("export", "Print a line for the shell to evaluate"),
    ("testbed", "Try it out on temporary local nodes"),
    ("quiet", "Print only results and errors"),
    ("json", "Print events and results as JSON"),
];

/// The groups of `--help` in their order. A command's other options come first, under "Options".
const GROUPS: &[(&str, &[&str])] = &[
    ("Nodes", &["node", "testbed", "key-prefix"]),
    ("Waiting", &["wait", "no-wait", "conflict-exit-code"]),
    (
        "Lock",
        &[
            "ttl",
            "shared",
            "permits",
            "max-hold",
            "min-hold",
            "name",
            "no-fencing",
            "counter-retention",
        ],
    ),
    (
        "Scheduled jobs",
        &["once-per", "tz", "once-for", "remember", "attempts"],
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
        &["connect-timeout", "connect-grace", "follow-changes"],
    ),
    (
        "Passwords and TLS",
        &[
            "password-file",
            "credentials-command",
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

/// Lays the tool out for the kind of help that `words` ask for.
pub(super) fn lay_out(tool: Command, words: &[OsString]) -> Command {
    let mut own_words = words.iter().take_while(|word| *word != "--");
    if own_words.any(|word| word == "--help" || word == "help") {
        grouped(tool)
    } else {
        shortened(tool)
    }
}

fn grouped(mut command: Command) -> Command {
    for (heading, names) in GROUPS {
        for (place, name) in names.iter().enumerate() {
            let found = command
                .get_arguments()
                .find(|option| option.get_long() == Some(name));
            let Some(id) = found.map(|option| option.get_id().clone()) else {
                continue;
            };
            // clap orders headings by their first options, and `mut_arg` moves an option to the end.
            command = command.mut_arg(id, |option| option.help_heading(*heading).display_order(place));
        }
    }
    command.mut_subcommands(grouped)
}

fn shortened(command: Command) -> Command {
    command
        .after_help("--help has all options, their variables, and the exit codes.")
        .mut_args(summarised)
        .mut_subcommands(shortened)
}

fn summarised(option: Arg) -> Arg {
    let option = option.hide_env(true);
    let Some(name) = option.get_long() else {
        let help = option.get_help().map(ToString::to_string).unwrap_or_default();
        return option.help(help.split(". ").next().unwrap_or_default().to_owned());
    };
    let Some(place) = COMMON.iter().position(|(common, _)| *common == name) else {
        return option.hide_short_help(true);
    };
    // The aliases are hidden, but must still parse: they may stand before `-h`.
    let aliases = option.get_all_aliases().unwrap_or_default();
    let aliases = Vec::from_iter(aliases.into_iter().map(str::to_owned));
    option
        .alias(None)
        .aliases(aliases)
        .help(COMMON[place].1)
        .display_order(place)
}
