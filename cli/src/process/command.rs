//! Spawns the user's command in its own process group, and explains the cause if that fails.

use std::collections::BTreeMap;
use std::ffi::{CString, NulError, OsStr, OsString};
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawnp};
use nix::sys::signal::{SigSet, Signal::SIGPIPE};
use quorlock::cli::typed;
use rustix::io::Errno;
use rustix::process::Pid;

use crate::exit::{self, Failure};

/// How many bytes of a script's `#!` line the kernel reads.
const MAX_SHEBANG_BYTES: u64 = 256;

/// Where the system looks for commands if PATH is not set.
const DEFAULT_PATH: &str = "/bin:/usr/bin";

/// Spawns `command` in its own process group, with `changes` applied to the environment. A value of `None`
/// removes the variable. The caller must reap the child.
pub(crate) fn spawn(command: &[OsString], changes: &[(&str, Option<&str>)]) -> Result<Pid, Failure> {
    let program = command.first().ok_or_else(|| Failure::usage("no command"))?;
    let environment = environment(changes);
    let spawned = match spawn_in_new_group(command, &environment) {
        // Like a shell, run a script that has no `#!` line with `sh`.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
            let shell = ["/bin/sh", "-c", "exec \"$0\" \"$@\""].map(OsString::from);
            spawn_in_new_group(&[&shell, command].concat(), &environment)
        }
        spawned => spawned,
    };
    spawned.map_err(|error| spawn_failure(program, &error))
}

/// Returns this process's environment with `changes` applied, as `NAME=VALUE` entries.
fn environment(changes: &[(&str, Option<&str>)]) -> Vec<OsString> {
    let mut variables: BTreeMap<OsString, OsString> = std::env::vars_os().collect();
    for &(name, value) in changes {
        match value {
            Some(value) => variables.insert(name.into(), value.into()),
            None => variables.remove(OsStr::new(name)),
        };
    }
    variables
        .into_iter()
        .map(|(name, value)| [name, value].join(OsStr::new("=")))
        .collect()
}

/// Spawns a process as the leader of a new process group, with no signals blocked.
///
/// This uses `posix_spawnp` because a child of `std::process::Command` inherits the blocked signals. SIGTSTP would have to be
/// unblocked around the spawn. Ctrl-Z could then suspend this process but not the command, before the reaper has been given the
/// command's pid.
/// A Ctrl-Z during the spawn may stop only the new process. This process then waits until that one gets SIGCONT.
fn spawn_in_new_group(args: &[OsString], environment: &[OsString]) -> io::Result<Pid> {
    let args = c_strings(args)?;
    let environment = c_strings(environment)?;
    let program = args.first().ok_or(ErrorKind::InvalidInput)?;
    let mut attributes = PosixSpawnAttr::init()?;
    attributes.set_flags(
        PosixSpawnFlags::POSIX_SPAWN_SETPGROUP
            | PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK
            | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF,
    )?;
    attributes.set_pgroup(nix::unistd::Pid::from_raw(0))?;
    attributes.set_sigmask(&SigSet::empty())?;
    // The Rust runtime ignores SIGPIPE, and the child would inherit that. Restore the default action.
    attributes.set_sigdefault(&SIGPIPE.into())?;
    let files = PosixSpawnFileActions::init()?;
    let pid = posix_spawnp(program, &files, &attributes, &args, &environment)?;
    Pid::from_raw(pid.as_raw()).ok_or_else(|| io::Error::other("posix_spawnp returned no pid"))
}

fn c_strings(texts: &[OsString]) -> Result<Vec<CString>, NulError> {
    texts.iter().map(|text| CString::new(text.as_bytes())).collect()
}

/// Returns the default name of the lock client that runs `command`, such as `quorlock run backup.sh`.
pub(crate) fn client_name(subcommand: &str, command: &[OsString]) -> String {
    let program = command.first().map(Path::new).and_then(Path::file_name);
    let program = program.unwrap_or_default().to_string_lossy();
    let truncated: String = program.chars().take(quorlock::MAX_NAME_BYTES / 8).collect();
    format!("quorlock {subcommand} {truncated}")
}

/// Checks that the command's program exists, so that a typo fails before any wait for the lock.
pub(crate) fn check_exists(command: &[OsString]) -> Result<(), Failure> {
    match command.first() {
        Some(program) if find(program).is_none() => Err(not_found(program)),
        _ => Ok(()),
    }
}

fn not_found(program: &OsStr) -> Failure {
    let name = typed::excerpt(&program.to_string_lossy());
    Failure::new(exit::NOT_FOUND, format!("{name}: command not found"))
}

/// Converts a spawn error into a failure that names the likely cause. `NotFound` for a program that exists
/// means that its interpreter, loader or a library is missing.
fn spawn_failure(program: &OsStr, error: &io::Error) -> Failure {
    let name = program.to_string_lossy();
    let reason = match (error.kind(), find(program)) {
        (ErrorKind::NotFound, None) => return not_found(program),
        (ErrorKind::NotFound, Some(file)) => match interpreter(&file) {
            Some(interpreter) if interpreter.ends_with('\r') => {
                "it has Windows line endings (CRLF); convert them to LF".to_owned()
            }
            Some(interpreter) if Path::new(&interpreter).exists() => {
                format!(
                    "its interpreter {interpreter} needs a file that is missing, such as a loader or a library"
                )
            }
            Some(interpreter) => format!("its interpreter {interpreter} is missing"),
            None => "its loader or a library is missing".to_owned(),
        },
        (_, Some(file)) if file.is_dir() => "it is a directory".to_owned(),
        _ => error.to_string(),
    };
    Failure::new(exit::NOT_EXECUTABLE, format!("{name}: cannot execute: {reason}"))
}

/// Resolves a program name to a file, searching `PATH` if the name has no slash. `None` if no such file
/// exists.
fn find(program: &OsStr) -> Option<PathBuf> {
    if program.as_bytes().contains(&b'/') {
        return Some(PathBuf::from(program)).filter(|file| file.exists());
    }
    let path = std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
    std::env::split_paths(&path)
        .map(|folder| folder.join(program))
        .find(|file| file.is_file())
}

/// Returns the interpreter in a script's `#!` line. `None` if the file has no such line or cannot be read.
fn interpreter(script: &Path) -> Option<String> {
    let mut line = Vec::new();
    let file = File::open(script).ok()?.take(MAX_SHEBANG_BYTES);
    BufReader::new(file).read_until(b'\n', &mut line).ok()?;
    let line = String::from_utf8_lossy(line.strip_prefix(b"#!")?).into_owned();
    // Split the line as the kernel does: a trailing carriage return counts as part of the interpreter's name.
    line.split([' ', '\t', '\n'])
        .find(|word| !word.is_empty())
        .map(str::to_owned)
}
