//! Finds and parses the TOML configuration file.
//!
//! The file is a flat table with one key per option. Errors name the file and the line.

use std::borrow::Cow;
use std::env;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs;
use std::io::{ErrorKind, Read};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::builder::ValueHint;
use clap::{Arg, ArgAction, Command};
use quorlock::cli::{typed, with_directory};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::setting::{ADDRESS_MAP_OPTION, Setting, VARIABLE_PREFIX, all_options, file_key};
use crate::args::variables::CONFIG;
use crate::connect::nodes;
use crate::exit::Failure;
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;

/// In bytes. The limit prevents reading without end from a path such as `/dev/zero`.
const MAX_FILE_SIZE: u64 = 1_000_000;
/// Follows each error about the file's syntax, because an editor may have saved the file in another encoding.
const FORMAT: &str = "the configuration file must be TOML, saved as UTF-8";
const SYSTEM_PATH: &str = "/etc/quorlock/config.toml";

pub(super) struct ConfigFile {
    path: PathBuf,
    text: String,
}

impl ConfigFile {
    /// Reads the file given by `--config` or `QUORLOCK_CONFIG`, or else the first file that exists at a default path.
    /// Returns `None` if there is no file.
    pub(super) fn find(from_option: Option<&Path>) -> Result<Option<ConfigFile>, Failure> {
        let (path, origin) = match (from_option, path_from_environment()) {
            (Some(path), _) => (path.to_owned(), Some("--config")),
            (None, Some(path)) => (path, Some(CONFIG)),
            // A default file that exists but cannot be read is an error. Ignoring the file could make this client use
            // other nodes or another key prefix than the clients it must exclude.
            (None, None) => match default_paths().find(|path| may_exist(path)) {
                Some(path) => (path, None),
                None => return Ok(None),
            },
        };
        ConfigFile::read(path, origin).map(Some)
    }

    /// `origin` is the option or the variable that has given the path.
    fn read(path: PathBuf, origin: Option<&str>) -> Result<ConfigFile, Failure> {
        let mut text = String::new();
        let read =
            fs::File::open(&path).and_then(|file| file.take(MAX_FILE_SIZE + 1).read_to_string(&mut text));
        let name = match origin {
            // A value that names no file may be a misplaced secret.
            Some(origin) if !path.exists() => format!("that {origin} names"),
            _ => path.display().to_string(),
        };
        Err(Failure::usage(match read {
            Ok(_) if text.len() as u64 <= MAX_FILE_SIZE => return Ok(ConfigFile { path, text }),
            Ok(_) => format!("the configuration file {name} is longer than a megabyte"),
            Err(error) if error.kind() == ErrorKind::InvalidData => format!("{name}: {FORMAT}"),
            Err(error) => format!(
                "cannot read the configuration file {name}: {} (to use no file, give --config /dev/null)",
                with_directory(error, &path)
            ),
        }))
    }

    /// Returns the settings in the file. Every setting is validated, including those that only other subcommands use.
    pub(super) fn settings<'a>(&self, cli: &'a Command) -> Result<Vec<Setting<'a>>, Failure> {
        let table = DeTable::parse(&self.text).map_err(|error| {
            self.error_at(
                error.span().unwrap_or_default(),
                format!("{}; {FORMAT}", error.message()),
            )
        })?;
        let mut settings: Vec<Setting> = Vec::new();
        for (name, value) in table.get_ref() {
            let option = find_option(cli, name.get_ref())
                .ok_or_else(|| self.error_at(name.span(), unknown_key_message(cli)))?;
            if settings
                .iter()
                .any(|other| other.option.get_id() == option.get_id())
            {
                let what = format!("{} is given twice, in different spellings", name.get_ref());
                return Err(self.error_at(name.span(), what));
            }
            let values = self.values(option, value).ok_or_else(|| {
                self.error_at(
                    value.span(),
                    format!("{}: expected {}", name.get_ref(), expected_type(option)),
                )
            })?;
            let origin = format!("{}: {}", self.location(name.span()), name.get_ref());
            let setting = Setting {
                option,
                values,
                origin,
                is_variable: false,
                directory: self.directory().filter(|_| is_relative_path(option, value)),
            };
            setting.validate()?;
            settings.push(setting);
        }
        Ok(settings)
    }

    /// Converts a TOML value into command-line values for `option`. Returns `None` if the TOML type does not fit the
    /// option.
    fn values(&self, option: &Arg, value: &Spanned<DeValue<'_>>) -> Option<Vec<OsString>> {
        match (option.get_action(), value.get_ref()) {
            (ArgAction::SetTrue, DeValue::Boolean(is_on)) => Some(vec![is_on.to_string().into()]),
            (ArgAction::SetTrue, _) => None,
            (ArgAction::Append, DeValue::Array(list)) => list
                .iter()
                .map(|item| Some(as_string(item)?.into_owned().into()))
                .collect(),
            (_, DeValue::Integer(number)) if has_value_name(option, "N") => {
                let number = i64::from_str_radix(number.as_str(), number.radix()).ok()?;
                Some(vec![number.to_string().into()])
            }
            _ => {
                let text = as_string(value)?;
                Some(vec![match option.get_value_hint() {
                    ValueHint::AnyPath => typed::path(&self.directory()?, Path::new(&*text)).into(),
                    _ => text.into_owned().into(),
                }])
            }
        }
    }

    /// Returns the directory in which the file's relative paths begin.
    fn directory(&self) -> Option<PathBuf> {
        let path = std::path::absolute(&self.path).unwrap_or_else(|_| self.path.clone());
        path.parent().map(Path::to_owned)
    }

    /// Warns if the file is world-readable and its node URLs contain passwords.
    pub(super) fn warn_if_exposed(&self, settings: &[Setting<'_>], report: &Report) {
        let has_passwords = settings
            .iter()
            .filter(|setting| file_key(setting.option).as_deref() == Some("nodes"))
            .flat_map(|setting| &setting.values)
            .filter_map(|list| list.to_str())
            .any(nodes::contains_password);
        if has_passwords && is_world_readable(&self.path) {
            let path = self.path.to_string_lossy();
            let quoted = typed::shell_quoted(&path);
            report.event(&Event::Log {
                weight: EventLevel::Warning,
                text: &format!("{path} contains passwords, and all users may read it: chmod o-r {quoted}"),
            });
        }
    }

    fn error_at(&self, span: Range<usize>, what: impl Display) -> Failure {
        Failure::usage(format!("{}: {what}", self.location(span)))
    }

    /// Returns the path and the line number of the byte range `span`, for messages.
    fn location(&self, span: Range<usize>) -> String {
        let before = self.text.get(..span.start).unwrap_or_default();
        format!(
            "{}: line {}",
            self.path.display(),
            before.matches('\n').count() + 1
        )
    }
}

fn path_from_environment() -> Option<PathBuf> {
    env::var_os(CONFIG)
        .map(|path| typed::path(Path::new(""), path.as_ref()))
        .filter(|path| !path.as_os_str().is_empty())
}

/// Returns whether a file exists at `path`, or may exist but cannot be accessed.
fn may_exist(path: &Path) -> bool {
    match fs::symlink_metadata(path).map_err(|error| error.kind()) {
        Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => false,
        // An inaccessible `quorlock` directory probably contains a configuration file. An inaccessible home directory
        // is ignored, because services often inherit another user's `HOME`.
        Err(ErrorKind::PermissionDenied) => path
            .parent()
            .is_some_and(|folder| folder.symlink_metadata().is_ok()),
        _ => true,
    }
}

fn is_world_readable(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o004 != 0)
}

/// Returns the default locations of the file in search order: the user's configuration, then the system's.
fn default_paths() -> impl Iterator<Item = PathBuf> {
    let user_folder =
        absolute_path_in("XDG_CONFIG_HOME").or_else(|| Some(absolute_path_in("HOME")?.join(".config")));
    user_folder
        .map(|folder| folder.join("quorlock/config.toml"))
        .into_iter()
        .chain([SYSTEM_PATH.into()])
}

/// Returns the path in an environment variable, or `None` if the variable is unset or the path is relative.
fn absolute_path_in(variable: &str) -> Option<PathBuf> {
    env::var_os(variable)
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
}

/// Returns the option for a key in the file. The key may also be spelled like the command-line option or like the
/// environment variable. The first match is enough, because an option accepts the same values in every subcommand.
fn find_option<'a>(cli: &'a Command, name: &str) -> Option<&'a Arg> {
    let name = name.trim_prefix(VARIABLE_PREFIX);
    let name = name.to_lowercase().replace('_', "-");
    all_options(cli)
        .find(|option| file_key(option).is_some_and(|key| key == name || option.get_long() == Some(&name)))
}

fn unknown_key_message(cli: &Command) -> String {
    let mut keys: Vec<String> = all_options(cli).filter_map(file_key).collect();
    keys.sort_unstable();
    keys.dedup();
    format!("unknown key; the keys are {}", keys.join(", "))
}

/// Describes the TOML type that `option` needs, for error messages.
fn expected_type(option: &Arg) -> String {
    match option.get_action() {
        ArgAction::SetTrue => "true or false".to_owned(),
        ArgAction::Append if option.get_id() == ADDRESS_MAP_OPTION => {
            "a list of strings, such as [\"172.18.0.2:6379=localhost:7001\"]".to_owned()
        }
        ArgAction::Append => "a list of strings".to_owned(),
        _ if has_value_name(option, "N") => "a whole number".to_owned(),
        // A bare number could be meant as seconds or as milliseconds.
        _ if has_value_name(option, "DURATION") => {
            "a duration with its unit, in quotes, such as \"60s\"".to_owned()
        }
        _ => format!("a string in quotes, as for {option}"),
    }
}

fn is_relative_path(option: &Arg, value: &Spanned<DeValue<'_>>) -> bool {
    option.get_value_hint() == ValueHint::AnyPath
        && as_string(value).is_some_and(|text| typed::path(Path::new(""), Path::new(&*text)).is_relative())
}

fn has_value_name(option: &Arg, name: &str) -> bool {
    option.get_value_names().is_some_and(|names| names == [name])
}

fn as_string<'a>(value: &Spanned<DeValue<'a>>) -> Option<Cow<'a, str>> {
    match value.get_ref() {
        DeValue::String(text) => Some(text.clone()),
        _ => None,
    }
}
