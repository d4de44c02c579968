//! Finds and signals the command's processes: its process group and, on Linux, its descendants in other groups.
//!
//! On macOS, a group that has only zombies denies signals, as a group of another user does.

use std::collections::BTreeSet;
use std::fs;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group, test_kill_process_group};

/// Which of a command's processes are signalled and awaited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    All,
    /// Those in the command's session. A daemon has a session of its own, whereas `timeout` only makes a process group.
    Session,
}

/// A command and all processes that it has started.
#[derive(Debug)]
pub(crate) struct ProcessTree {
    /// The command's process group. `None` once the group no longer exists, because its ID may then be
    /// reused.
    group: Option<Pid>,
    /// The `quorlock` process that started the command, and that adopts the command's orphans.
    parent: Option<Process>,
    /// The pid of the reaper. The reaper looks like an adopted orphan, but does not belong to the command.
    reaper: i32,
    /// The command's start time, in clock ticks since boot.
    start_time: u64,
    /// The command's session. `None` without `/proc`.
    session: Option<i32>,
    reach: Reach,
    /// The pid and start time of each process found by the last scan. These processes are still recognised
    /// after their parents have exited.
    known: BTreeSet<(i32, u64)>,
    /// The process groups of orphans that were already sent SIGTERM. Processes that appear later in these
    /// groups are assumed to be doing clean-up work, and get no further SIGTERM.
    terminated_groups: BTreeSet<i32>,
}

/// A process, as `/proc/<pid>/stat` describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    pid: i32,
    parent: i32,
    group: i32,
    session: i32,
    /// The start time, in clock ticks since boot. Pids are reused, but pid and start time together identify a
    /// process.
    start_time: u64,
    /// Whether the process has exited and is only waiting to be reaped by its parent.
    is_zombie: bool,
}

impl ProcessTree {
    /// Returns the process tree of the command that leads `group`. Call this before the command is reaped.
    pub(crate) fn of(group: Pid, parent: Pid, reaper: u32) -> ProcessTree {
        let command = Process::read(group.as_raw_pid());
        ProcessTree {
            group: Some(group),
            // Use the given `parent`, not the command's parent in `/proc`. If `parent` has died, `/proc`
            // shows a process such as init, which also has unrelated orphans.
            parent: Process::read(parent.as_raw_pid()),
            reaper: reaper.try_into().unwrap_or_default(),
            start_time: command.map_or(u64::MAX, |command| command.start_time),
            session: command.map(|command| command.session),
            reach: Reach::All,
            known: BTreeSet::new(),
            terminated_groups: BTreeSet::new(),
        }
    }

    /// Sets which processes all other methods count as the command's.
    pub(crate) fn set_reach(&mut self, reach: Reach) {
        self.reach = reach;
    }

    /// Returns whether any of the command's processes is still running. Without `/proc`, only the process
    /// group can be checked, and zombies count as running.
    pub(crate) fn is_running(&mut self) -> bool {
        // Scan twice, because a single scan can miss a process that is reparented during the scan.
        (0..2).any(|_| {
            let members = self.scan();
            let has_invisible_members =
                self.group.is_some() && !members.iter().any(|member| self.is_in_group(member));
            has_invisible_members || members.iter().any(|member| !member.is_zombie)
        })
    }

    /// Records that the command's parent has died, so that its orphans have been reparented to another
    /// process.
    pub(crate) fn forget_parent(&mut self) {
        self.parent = None;
    }

    /// Returns the pids of the command's running processes.
    pub(crate) fn running(&mut self) -> Vec<i32> {
        let running = self.scan().into_iter().filter(|member| !member.is_zombie);
        running.map(|member| member.pid).collect()
    }

    /// Sends `signal` to all of the command's processes. Returns `false` if permission was denied for all of
    /// them, because they belong to another user.
    pub(crate) fn signal(&mut self, signal: Signal) -> bool {
        // Signal the process group first, because scanning `/proc` for the other processes takes time.
        let mut results = Vec::new();
        if let Some(group) = self.group {
            results.push(kill_process_group(group, signal));
        }
        let members = self.scan();
        let others = members
            .iter()
            .filter(|member| !member.is_zombie && !self.is_in_group(member));
        results.extend(others.filter_map(|member| member.signal(signal)));
        results.contains(&Ok(())) || !results.contains(&Err(Errno::PERM))
    }

    /// Sends `signal` to the group. Returns `false` if all its processes belong to another user.
    pub(crate) fn signal_group(&self, signal: Signal) -> bool {
        self.group
            .is_none_or(|group| kill_process_group(group, signal) != Err(Errno::PERM))
    }

    /// Sends `signal` to the orphans that have left the command's process group, and to the other members of
    /// their groups. The remaining descendants still have a parent that can forward the signal.
    pub(crate) fn signal_orphans(&mut self, signal: Signal) {
        for member in self.orphans() {
            if signal == Signal::TERM {
                self.terminated_groups.insert(member.group);
            }
            member.signal(signal);
        }
    }

    /// Sends SIGTERM to the orphans that have not been sent it yet. Call this repeatedly, because a process
    /// can be orphaned at any time.
    pub(crate) fn terminate_new_orphans(&mut self) {
        let already_terminated = self.terminated_groups.clone();
        for member in self
            .orphans()
            .iter()
            .filter(|member| !already_terminated.contains(&member.group))
        {
            self.terminated_groups.insert(member.group);
            member.signal(Signal::TERM);
            member.signal(Signal::CONT);
        }
    }

    /// Returns the adopted orphans outside the command's process group, and the other members of their
    /// groups.
    fn orphans(&mut self) -> Vec<Process> {
        let mut members = self.scan();
        // A parent that is out of reach passes no signal on.
        let pids = BTreeSet::from_iter(members.iter().map(|member| member.pid));
        let is_orphan = |member: &Process| match self.reach {
            Reach::All => self.is_adopted(member),
            Reach::Session => !pids.contains(&member.parent),
        };
        let orphans = members
            .iter()
            .filter(|member| is_orphan(member) && !self.is_in_group(member));
        let groups: BTreeSet<i32> = orphans.map(|orphan| orphan.group).collect();
        members.retain(|member| groups.contains(&member.group));
        members
    }

    /// Returns the command's processes within reach, including zombies. Remembers all its processes for the next scan.
    fn scan(&mut self) -> Vec<Process> {
        // Only ESRCH means that the group is gone. EPERM means that the group exists but belongs to another
        // user.
        self.group
            .take_if(|group| test_kill_process_group(*group) == Err(Errno::SRCH));
        let all = Process::candidates(self.parent);
        self.parent
            .take_if(|parent| !all.iter().any(|process| process.id() == parent.id()));
        let (mut members, mut others): (Vec<_>, Vec<_>) = all.into_iter().partition(|process| {
            self.is_in_group(process) || self.is_adopted(process) || self.known.contains(&process.id())
        });
        let mut next = 0;
        while let Some(&Process { pid, .. }) = members.get(next) {
            members.extend(others.iter().filter(|process| process.parent == pid));
            others.retain(|process| process.parent != pid);
            next += 1;
        }
        self.known = members.iter().map(Process::id).collect();
        if self.reach == Reach::Session {
            members.retain(|member| self.session.is_none_or(|session| session == member.session));
        }
        members
    }

    fn is_in_group(&self, process: &Process) -> bool {
        self.group
            .is_some_and(|group| group.as_raw_pid() == process.group)
    }

    /// Returns whether `process` is an orphan of the command that `quorlock` has adopted. The other children
    /// of `quorlock` are excluded: testbed servers are older than the command, and `--credentials-command`
    /// runs in the process group of `quorlock` itself.
    fn is_adopted(&self, process: &Process) -> bool {
        self.parent
            .is_some_and(|parent| process.parent == parent.pid && process.group != parent.group)
            && process.start_time >= self.start_time
            && process.pid != self.reaper
    }
}

impl Process {
    /// Returns the processes that may belong to the command. Empty if `/proc` is missing or shows another pid
    /// namespace.
    fn candidates(parent: Option<Process>) -> Vec<Process> {
        let own = getpid().as_raw_pid().to_string();
        if !fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == own.as_str()) {
            return Vec::new();
        }
        // Prefer walking down from the parent, because reading every process in `/proc` is slow on a large
        // machine.
        if let Some(tree) = parent.and_then(Process::tree) {
            return tree;
        }
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries
            .filter_map(|entry| Process::read(entry.file_name().to_str()?.parse().ok()?))
            .collect()
    }

    /// Returns `self` and its descendants. `None` if `self` has exited, or the kernel does not list children
    /// in `/proc`.
    fn tree(self) -> Option<Vec<Process>> {
        let mut tree = vec![self];
        let mut next = 0;
        while let Some(&Process { pid, .. }) = tree.get(next) {
            for thread in fs::read_dir(format!("/proc/{pid}/task"))
                .into_iter()
                .flatten()
                .flatten()
            {
                let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
                tree.extend(
                    children
                        .split_whitespace()
                        .filter_map(|child| Process::read(child.parse().ok()?)),
                );
            }
            next += 1;
        }
        // `quorlock` always has at least one child, its reaper. Finding no children therefore means that the `children` files in
        // `/proc` could not be read.
        let is_alive = Process::read(self.pid).is_some_and(|now| now.id() == self.id() && !now.is_zombie);
        (is_alive && tree.len() > 1).then_some(tree)
    }

    fn read(pid: i32) -> Option<Process> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        Process::parse(pid, &String::from_utf8_lossy(&stat))
    }

    fn parse(pid: i32, stat: &str) -> Option<Process> {
        // The process name, in parentheses, may contain any character, so split at the last closing
        // parenthesis.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        Some(Process {
            pid,
            parent: fields.get(1)?.parse().ok()?,
            group: fields.get(2)?.parse().ok()?,
            session: fields.get(3)?.parse().ok()?,
            start_time: fields.get(19)?.parse().ok()?,
            // The state field describes only the main thread. Other threads may still run, so check the
            // thread count as well.
            is_zombie: matches!(*fields.first()?, "Z" | "X") && matches!(*fields.get(17)?, "0" | "1"),
        })
    }

    fn id(&self) -> (i32, u64) {
        (self.pid, self.start_time)
    }

    fn signal(&self, signal: Signal) -> Option<Result<(), Errno>> {
        Pid::from_raw(self.pid).map(|pid| kill_process(pid, signal))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::process::CommandExt;
    use std::process::{Child, Command, Stdio};

    use super::*;

    fn start(script: &str) -> (Child, Pid) {
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let child = command.spawn().unwrap();
        let group = Pid::from_child(&child);
        (child, group)
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn zombie_is_not_running() {
        let (mut child, group) = start("echo ready; read -r _");
        let mut tree = ProcessTree::of(group, getpid(), 0);
        // Ignore adopted orphans, because tests that run in parallel spawn children of this process too.
        tree.forget_parent();
        let mut ready = [0; 6];
        child.stdout.as_mut().unwrap().read_exact(&mut ready).unwrap();
        assert!(tree.is_running());
        drop(child.stdin.take());
        // The child's stdout closes when the child exits. The child is not reaped yet, so it becomes a
        // zombie.
        child
            .stdout
            .as_mut()
            .unwrap()
            .read_to_end(&mut Vec::new())
            .unwrap();
        while tree.is_running() {
            std::thread::yield_now();
        }
        assert!(
            test_kill_process_group(group).is_ok(),
            "the process was reaped, so this shows nothing"
        );
        child.wait().unwrap();
        assert!(!tree.is_running());
    }

    #[test]
    fn parses_name_with_parentheses() {
        let stat = "9 (a) R 5 66) S 1 77 77 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 4711";
        let process = Process::parse(9, stat).unwrap();
        assert_eq!((process.parent, process.group, process.start_time), (1, 77, 4711));
        assert!(!process.is_zombie);
        assert_eq!(Process::parse(9, "nonsense"), None);
    }
}
