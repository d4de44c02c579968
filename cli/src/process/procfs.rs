//! Reads processes from Linux's `/proc`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process};

/// The names under which shells run.
const SHELLS: &[&str] = &[
    "sh", "ash", "bash", "csh", "dash", "fish", "ksh", "ksh93", "mksh", "rbash", "tcsh", "yash", "zsh",
];

/// The unit of times in `/proc`. It does not depend on the kernel's own tick.
const CLOCK_TICK_MILLIS: u64 = 10;

/// A pid and a start time.
pub(super) type ProcessId = (i32, u64);

/// A process, as `/proc/<pid>/stat` describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: i32,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    /// The start time, in clock ticks since boot. Pids are reused, but pid and start time together identify a
    /// process.
    pub(super) start_time: u64,
    /// Whether the process has exited and is only waiting to be reaped by its parent.
    pub(super) is_zombie: bool,
    has_several_threads: bool,
}

/// What this host's `/proc` offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Procfs {
    /// `/proc` is missing, or shows another pid namespace.
    Unusable,
    /// The kernel was built without `CONFIG_PROC_CHILDREN`. Each scan then reads all processes of the host, so
    /// a host with thousands of processes needs a long TTL.
    WithoutChildrenFiles,
    WithChildrenFiles,
}

impl Procfs {
    pub(super) fn detect() -> Procfs {
        let own = getpid().as_raw_pid().to_string();
        if !fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == own.as_str()) {
            Procfs::Unusable
        } else if Path::new("/proc/thread-self/children").exists() {
            Procfs::WithChildrenFiles
        } else {
            Procfs::WithoutChildrenFiles
        }
    }

    /// Prepares to look up the children of processes. Without `children` files, that reads the whole host as long as `has_time`.
    pub(super) fn children(self, has_time: &dyn Fn() -> bool) -> Children {
        if self == Procfs::WithChildrenFiles {
            return Children::InFiles;
        }
        let mut by_parent = BTreeMap::<i32, Vec<i32>>::new();
        for process in all_pids().take_while(|_| has_time()).filter_map(Process::read) {
            by_parent.entry(process.parent).or_default().push(process.pid);
        }
        Children::ByParent(by_parent)
    }
}

/// Looks up the children of processes.
pub(super) enum Children {
    InFiles,
    ByParent(BTreeMap<i32, Vec<i32>>),
}

impl Children {
    /// Returns the pids of the children of `parent`. Each thread has its own file, so the list ends early unless `has_time`.
    pub(super) fn of(&self, parent: i32, has_time: &dyn Fn() -> bool) -> Vec<i32> {
        if let Children::ByParent(by_parent) = self {
            return by_parent.get(&parent).cloned().unwrap_or_default();
        }
        let threads = fs::read_dir(format!("/proc/{parent}/task"));
        let mut children = Vec::new();
        for thread in threads.into_iter().flatten().flatten().take_while(|_| has_time()) {
            let pids = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            children.extend(pids.split_whitespace().filter_map(|pid| pid.parse::<i32>().ok()));
        }
        children
    }
}

/// Returns the pids of the whole host. That is slow on a large host.
pub(super) fn all_pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns whether the process is a shell at this moment. After `exec`, it is the program that it has
/// started.
pub(super) fn is_shell(pid: i32) -> bool {
    // `comm` would name the script instead of its interpreter, and `exe` is the same for all of BusyBox.
    let command_line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    starts_shell(&String::from_utf8_lossy(&command_line))
}

fn starts_shell(command_line: &str) -> bool {
    let mut names = command_line
        .split('\0')
        .filter_map(|word| word.rsplit('/').next());
    let program = names.find(|name| *name != "busybox");
    // A login shell has a hyphen before its name.
    program.is_some_and(|name| SHELLS.contains(&name.trim_start_matches('-')))
}

/// What a process does with each signal, as `/proc/<pid>/status` describes it. All sets are empty if that file
/// cannot be read.
pub(super) struct SignalSets(String);

impl SignalSets {
    /// `process` is a pid, or `self`.
    pub(super) fn of(process: impl Display) -> SignalSets {
        let status = fs::read(format!("/proc/{process}/status")).unwrap_or_default();
        SignalSets(String::from_utf8_lossy(&status).into_owned())
    }

    pub(super) fn is_pending(&self, signal: Signal) -> bool {
        self.contains("ShdPnd:", signal)
    }

    pub(super) fn is_ignored(&self, signal: Signal) -> bool {
        self.contains("SigIgn:", signal)
    }

    /// Returns whether the file has the sets. Under gVisor, it has none.
    pub(super) fn is_known(&self) -> bool {
        self.0.contains("\nSigIgn:")
    }

    pub(super) fn is_caught(&self, signal: Signal) -> bool {
        self.contains("SigCgt:", signal)
    }

    fn contains(&self, set: &str, signal: Signal) -> bool {
        let mask = self.0.lines().find_map(|line| line.strip_prefix(set));
        mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
            .is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
    }
}

/// Returns the list of a process's cgroups, which is empty on a kernel without them. `process` is a pid, or `self`.
pub(super) fn cgroups(process: impl Display) -> Vec<u8> {
    fs::read(format!("/proc/{process}/cgroup")).unwrap_or_default()
}

/// Returns whether `id` names a thread other than the first thread of its process.
fn is_secondary_thread(id: i32) -> bool {
    let status = fs::read(format!("/proc/{id}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let pid = status.lines().find_map(|line| line.strip_prefix("Tgid:"));
    pid.is_some_and(|pid| pid.trim() != id.to_string())
}

impl Process {
    /// Reads the process with this pid. Returns `None` for the ID of a thread, which gVisor lists among a process's children.
    pub(super) fn read(pid: i32) -> Option<Process> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let process = Process::parse(pid, &String::from_utf8_lossy(&stat))?;
        let is_thread = process.has_several_threads && is_secondary_thread(pid);
        (!is_thread).then_some(process)
    }

    /// Reads a process again. Returns `None` if the process has been reaped, even if another process has its pid now.
    pub(super) fn find(id @ (pid, _): ProcessId) -> Option<Process> {
        Process::read(pid).filter(|process| process.id() == id)
    }

    fn parse(pid: i32, stat: &str) -> Option<Process> {
        // The process name, in parentheses, may contain any character, so split at the last closing
        // parenthesis.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let has_several_threads = !matches!(*fields.get(17)?, "0" | "1");
        Some(Process {
            pid,
            parent: fields.get(1)?.parse().ok()?,
            group: fields.get(2)?.parse().ok()?,
            session: fields.get(3)?.parse().ok()?,
            start_time: fields.get(19)?.parse().ok()?,
            // The state field describes only the main thread. Other threads may still run, so check the
            // thread count as well.
            is_zombie: matches!(*fields.first()?, "Z" | "X") && !has_several_threads,
            has_several_threads,
        })
    }

    pub(super) fn id(&self) -> ProcessId {
        (self.pid, self.start_time)
    }

    /// Returns when the process started, counted from the boot.
    pub(super) fn started_at(&self) -> Duration {
        Duration::from_millis(self.start_time.saturating_mul(CLOCK_TICK_MILLIS))
    }

    pub(super) fn signal(&self, signal: Signal) -> Option<Result<(), Errno>> {
        Pid::from_raw(self.pid).map(|pid| kill_process(pid, signal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_name_with_parentheses() {
        let stat = "9 (a) R 5 66) S 1 77 77 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 4711";
        let process = Process::parse(9, stat).unwrap();
        assert_eq!((process.parent, process.group, process.start_time), (1, 77, 4711));
        assert!(!process.is_zombie);
        assert_eq!(Process::parse(9, "nonsense"), None);
    }

    #[test]
    fn a_shell_is_known_by_its_program_and_not_by_its_arguments() {
        for (command_line, is_shell) in [
            ("sh\0-c\0cd /app && serve\0", true),
            ("/bin/bash\0./start\0", true),
            ("-zsh\0", true),
            ("/bin/busybox\0sh\0start\0", true),
            ("busybox\0httpd\0-f\0", false),
            ("python3\0/opt/sh\0", false),
            ("ssh\0host\0", false),
            ("", false),
        ] {
            assert_eq!(starts_shell(command_line), is_shell, "{command_line:?}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_thread_is_not_a_process() {
        let check = || {
            let thread = rustix::thread::gettid().as_raw_pid();
            assert!(Path::new(&format!("/proc/{thread}/stat")).exists());
            assert_eq!(Process::read(thread), None);
            assert!(Process::read(getpid().as_raw_pid()).is_some());
        };
        std::thread::spawn(check).join().unwrap();
    }
}
