//! Starts the command, or says why it cannot be started.

use std::collections::BTreeMap;
use std::ffi::{CString, NulError, OsStr, OsString};
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawnp};
use nix::sys::signal::{SigSet, Signal::SIGPIPE};
use rustix::io::Errno;
use rustix::process::Pid;

use crate::exit::{self, Failure};

/// How many bytes of a script's first line the kernel reads.
const FIRST_LINE: u64 = 256;

/// Where the system looks for commands if PATH is not set.
const USUAL_PATH: &str = "/bin:/usr/bin";

/// Starts `command` in its own process group, with these variables. A variable without a value is removed. The caller has to reap it.
pub(crate) fn spawn(command: &[OsString], changes: &[(&str, Option<&str>)]) -> Result<Pid, Failure> {
    let program = command.first().ok_or_else(|| Failure::usage("no command"))?;
    let environment = environment(changes);
    let spawned = match in_group(command, &environment) {
        // A script that names no interpreter is run by `sh`, as shells do.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
            let shell = ["/bin/sh", "-c", "exec \"$0\" \"$@\""].map(OsString::from);
            in_group(&[&shell, command].concat(), &environment)
        }
        spawned => spawned,
    };
    spawned.map_err(|error| not_run(program, &error))
}

/// Returns this process's variables with these changes, each as `NAME=VALUE`.
fn environment(changes: &[(&str, Option<&str>)]) -> Vec<OsString> {
    let mut variables = BTreeMap::from_iter(std::env::vars_os());
    for &(name, value) in changes {
        match value {
            Some(value) => variables.insert(name.into(), value.into()),
            None => variables.remove(OsStr::new(name)),
        };
    }
    let assignment = |(name, value): (OsString, OsString)| [name, value].join(OsStr::new("="));
    variables.into_iter().map(assignment).collect()
}

/// Not by `std::process::Command`, whose child inherits the blocked signals. TSTP would have to be unblocked for that, and Ctrl-Z
/// could then stop this process alone, before the reaper knows of the command.
fn in_group(words: &[OsString], environment: &[OsString]) -> io::Result<Pid> {
    let (words, environment) = (c_strings(words)?, c_strings(environment)?);
    let program = words.first().ok_or(ErrorKind::InvalidInput)?;
    let mut attributes = PosixSpawnAttr::init()?;
    attributes.set_flags(
        PosixSpawnFlags::POSIX_SPAWN_SETPGROUP
            | PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK
            | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF,
    )?;
    attributes.set_pgroup(nix::unistd::Pid::from_raw(0))?;
    attributes.set_sigmask(&SigSet::empty())?;
    // Every Rust program ignores PIPE.
    attributes.set_sigdefault(&SIGPIPE.into())?;
    let files = PosixSpawnFileActions::init()?;
    let pid = posix_spawnp(program, &files, &attributes, &words, &environment)?;
    Pid::from_raw(pid.as_raw()).ok_or_else(|| io::Error::other("the system gave it no pid"))
}

fn c_strings(texts: &[OsString]) -> Result<Vec<CString>, NulError> {
    texts.iter().map(|text| CString::new(text.as_bytes())).collect()
}

/// Returns the default name of a client that runs this command.
pub(crate) fn client_name(subcommand: &str, command: &[OsString]) -> String {
    let program = command.first().map(Path::new).and_then(Path::file_name);
    let program = program.unwrap_or_default().to_string_lossy();
    let fitting: String = program.chars().take(quorlock::MAX_NAME_BYTES / 8).collect();
    format!("quorlock {subcommand} {fitting}")
}

/// Checks that the command exists, before anything waits for a lock.
pub(crate) fn look_for(command: &[OsString]) -> Result<(), Failure> {
    match command.first() {
        Some(program) if find(program).is_none() => Err(not_found(program)),
        _ => Ok(()),
    }
}

fn not_found(program: &OsStr) -> Failure {
    let name = program.to_string_lossy();
    Failure::new(exit::NOT_FOUND, format!("{name}: command not found"))
}

fn not_run(program: &OsStr, error: &io::Error) -> Failure {
    let name = program.to_string_lossy();
    let cannot = |why: String| Failure::new(exit::NOT_EXECUTABLE, format!("{name}: cannot execute: {why}"));
    match (error.kind(), find(program)) {
        (ErrorKind::NotFound, None) => not_found(program),
        (ErrorKind::NotFound, Some(file)) => cannot(match interpreter(&file) {
            Some(interpreter) if interpreter.ends_with('\r') => {
                "it has Windows line endings (CRLF); convert them to LF".to_owned()
            }
            Some(interpreter) if Path::new(&interpreter).exists() => {
                format!("its interpreter {interpreter} needs a file that is missing")
            }
            Some(interpreter) => format!("its interpreter {interpreter} is missing"),
            None => "its loader or a library is missing".to_owned(),
        }),
        (_, Some(file)) if file.is_dir() => cannot("it is a folder".to_owned()),
        _ => cannot(error.to_string()),
    }
}

/// Returns the file that a command's name means. `None` if there is none.
fn find(program: &OsStr) -> Option<PathBuf> {
    if program.as_bytes().contains(&b'/') {
        return Some(PathBuf::from(program)).filter(|file| file.exists());
    }
    let path = std::env::var_os("PATH").unwrap_or_else(|| USUAL_PATH.into());
    std::env::split_paths(&path)
        .map(|folder| folder.join(program))
        .find(|file| file.is_file())
}

/// Returns the interpreter in a script's first line. `None` if there is none.
fn interpreter(script: &Path) -> Option<String> {
    let mut line = Vec::new();
    let file = File::open(script).ok()?.take(FIRST_LINE);
    BufReader::new(file).read_until(b'\n', &mut line).ok()?;
    let line = String::from_utf8_lossy(line.strip_prefix(b"#!")?).into_owned();
    // As the kernel splits it: CR is a part of the name.
    line.split([' ', '\t', '\n'])
        .find(|word| !word.is_empty())
        .map(str::to_owned)
}
