//! Parses the command line, and merges in environment variables and the configuration file.
//!
//! The command line is parsed twice. The first pass finds the subcommand, `--config` and the explicit options. For the
//! second pass, the values from the environment and the file are installed as clap defaults. An explicit option
//! therefore overrides them, and clap never reports a conflict between a default and an explicit option.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, FromArgMatches};

use super::file::ConfigFile;
use super::setting::{SENTINEL_PASSWORD_OPTION, Setting, file_key, is_password_option};
use super::{definition, help, layers, usage, warnings};
use crate::args::{Arguments, origins};
use crate::exit::Failure;
use crate::output::report::Report;

/// The parsed command line, before environment variables and the configuration file are applied.
pub(crate) struct CommandLine {
    argv: Vec<OsString>,
    matches: ArgMatches,
    /// The explicit options, with built-in defaults for the rest.
    pub(crate) arguments: Arguments,
}

impl CommandLine {
    /// Parses `argv`. As usual with clap, a request for help or for the version is returned as an error.
    pub(crate) fn parse(argv: Vec<OsString>) -> Result<CommandLine, clap::Error> {
        match parse_without_variables(&argv) {
            Ok((matches, arguments)) => Ok(CommandLine {
                argv,
                matches,
                arguments,
            }),
            // The help must name the environment variables, so render it again from the definition that has them.
            Err(error) if usage::is_help(&error) => {
                let cli = match error.kind() {
                    // clap would take `QUORLOCK_CONFIG` for an argument, and report the missing subcommand.
                    ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => definition::without_variables(),
                    _ => definition::with_variables(),
                };
                let cli = help::lay_out(cli, &argv);
                Err(cli.try_get_matches_from(&argv).err().unwrap_or(error))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the final arguments, with values from environment variables and the configuration file filled in.
    pub(crate) fn with_settings(self, report: &Report) -> Result<Arguments, Failure> {
        let mut cli = definition::with_variables();
        cli.build();
        let Some((name, explicit)) = self.matches.subcommand() else {
            return Ok(self.arguments);
        };
        let Some(command) = cli.find_subcommand(name) else {
            return Ok(self.arguments);
        };
        let options: Vec<&Arg> = command
            .get_arguments()
            .filter(|arg| file_key(arg).is_some())
            .collect();
        if options.is_empty() {
            return Ok(self.arguments);
        }
        warnings::warn_of_unknown_variables(&cli, report);

        let from_file = match ConfigFile::find(self.arguments.config.as_deref())? {
            Some(file) => {
                let settings = file.settings(&cli)?;
                file.warn_if_exposed(&settings, report);
                settings
            }
            None => Vec::new(),
        };
        let layers = [layers::from_environment(&options), from_file];
        let password_origin = origin_of(&layers, is_password_option);
        let sentinel_password_origin =
            origin_of(&layers, |option| option.get_id() == SENTINEL_PASSWORD_OPTION);
        #[cfg(feature = "_tls")]
        let tls_origin = super::tls::origin(&options, explicit, &layers);
        let settings = layers::merge(command, explicit, layers)?;
        origins::record(settings.iter().filter_map(Setting::place).collect());
        let is_ttl_given = is_set_by_user("ttl", &options, explicit, &settings);
        let is_wait_given = is_set_by_user("wait", &options, explicit, &settings);
        let is_connect_timeout_given = is_set_by_user("connect_timeout", &options, explicit, &settings);

        let matches = definition::without_variables()
            .mut_subcommand(command.get_name(), |command| with_defaults(command, settings))
            .try_get_matches_from(self.argv)
            .map_err(usage_failure)?;
        if let Some(origin) = password_origin {
            warnings::warn_if_password_unused(&origin, &matches, report);
        }
        if let Some((_, values)) = matches.subcommand() {
            #[cfg(feature = "_tls")]
            if let Some(origin) = tls_origin {
                super::tls::check_urls(&origin, values)?;
            }
            if let Some(origin) = sentinel_password_origin {
                warnings::warn_if_sentinel_password_unused(&origin, values, report);
            }
            warnings::warn_if_address_map_unused(values, report);
            warnings::warn_if_empty_prefix_ignored(values, report);
            warnings::warn_of_likely_mistakes(command, values, report);
        }

        let mut arguments = Arguments::from_arg_matches(&matches).map_err(usage_failure)?;
        if let Some(times) = arguments.command.times() {
            times.is_ttl_given = is_ttl_given;
        }
        if let Some(lock) = arguments.command.locking() {
            lock.is_wait_given = is_wait_given;
            lock.is_connect_timeout_given = is_connect_timeout_given;
        }
        if let crate::args::Command::Release(release) = &mut arguments.command {
            release.handle.is_connect_timeout_given = is_connect_timeout_given;
        }
        Ok(arguments)
    }
}

fn parse_without_variables(argv: &[OsString]) -> Result<(ArgMatches, Arguments), clap::Error> {
    let matches = definition::without_variables().try_get_matches_from(argv)?;
    let arguments = Arguments::from_arg_matches(&matches)?;
    Ok((matches, arguments))
}

/// Returns where the strongest setting for a wanted option comes from.
fn origin_of(layers: &[Vec<Setting<'_>>], is_wanted: fn(&Arg) -> bool) -> Option<String> {
    let setting = layers
        .iter()
        .flatten()
        .find(|setting| is_wanted(setting.option))?;
    Some(setting.origin.clone())
}

/// Returns whether the option `id` has a value from the command line, the environment or the configuration file, rather
/// than its built-in default.
fn is_set_by_user(id: &str, options: &[&Arg], explicit: &ArgMatches, settings: &[Setting<'_>]) -> bool {
    if settings.iter().any(|setting| setting.option.get_id() == id) {
        return true;
    }
    // In debug builds, `value_source` panics for an option that the subcommand does not have.
    options.iter().any(|option| option.get_id() == id)
        && explicit.value_source(id) == Some(ValueSource::CommandLine)
}

/// Installs each setting as the default value of its option.
fn with_defaults(mut command: Command, settings: Vec<Setting<'_>>) -> Command {
    for setting in settings {
        command = command.mut_arg(setting.option.get_id().as_str(), |arg| {
            arg.default_values(setting.values)
        });
    }
    command
}

fn usage_failure(error: clap::Error) -> Failure {
    Failure::usage(usage::one_line(error))
}
