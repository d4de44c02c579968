//! Finds and signals the command's processes: its process group and, on Linux, its descendants in other groups.

use std::collections::BTreeSet;
use std::fs;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group, test_kill_process_group};

/// A command and all processes that it has started.
#[derive(Debug)]
pub(crate) struct Family {
    /// `None` once the group is gone: another may get its number.
    group: Option<Pid>,
    /// The command's parent, which adopts its orphans.
    parent: Option<Process>,
    /// The reaper's pid. It looks like an adopted orphan, but is not the command's.
    reaper: i32,
    /// When the command was started.
    began: u64,
    /// The processes of the last search, with their start times. They stay in the family when their parents end.
    known: BTreeSet<(i32, u64)>,
    /// The groups of orphans that have had TERM. Processes that they start later are their clean-up.
    terminated: BTreeSet<i32>,
}

/// A process, as `/proc/<pid>/stat` describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    pid: i32,
    parent: i32,
    group: i32,
    /// The start time, in clock ticks. With the pid, it identifies a process.
    began: u64,
    /// A zombie has ended, but exists until its parent reaps it.
    has_ended: bool,
}

impl Family {
    /// Returns the family of the command that leads `group`. Call this before the command is reaped.
    pub(crate) fn of(group: Pid, parent: Pid, reaper: u32) -> Family {
        let command = Process::read(group.as_raw_pid());
        Family {
            group: Some(group),
            // Not the parent in `/proc`: if `parent` has died, that is a process with other orphans, too.
            parent: Process::read(parent.as_raw_pid()),
            reaper: reaper.try_into().unwrap_or_default(),
            began: command.map_or(u64::MAX, |command| command.began),
            known: BTreeSet::new(),
            terminated: BTreeSet::new(),
        }
    }

    /// Returns whether a process still runs. Without `/proc`, only the group is seen, and zombies count as running.
    pub(crate) fn is_running(&mut self) -> bool {
        // Twice: one search may miss a process that gets another parent meanwhile.
        (0..2).any(|_| {
            let relatives = self.search();
            let hidden = self.group.is_some() && !relatives.iter().any(|relative| self.is_in_group(relative));
            hidden || relatives.iter().any(|relative| !relative.has_ended)
        })
    }

    /// Notes that the parent has died, and its orphans have gone to another process.
    pub(crate) fn lose_parent(&mut self) {
        self.parent = None;
    }

    /// Returns the pids of the processes that run.
    pub(crate) fn running(&mut self) -> Vec<i32> {
        let running = self.search().into_iter().filter(|relative| !relative.has_ended);
        running.map(|relative| relative.pid).collect()
    }

    /// Sends `signal` to all processes. Returns `false` if all belong to another user.
    pub(crate) fn signal(&mut self, signal: Signal) -> bool {
        // The group first: a search takes time.
        let mut sent = Vec::from_iter(self.group.map(|group| kill_process_group(group, signal)));
        let relatives = self.search();
        let others = relatives
            .iter()
            .filter(|relative| !relative.has_ended && !self.is_in_group(relative));
        sent.extend(others.filter_map(|relative| relative.signal(signal)));
        sent.contains(&Ok(())) || !sent.contains(&Err(Errno::PERM))
    }

    /// Sends `signal` to the group. Returns `false` if all its processes belong to another user.
    pub(crate) fn signal_group(&self, signal: Signal) -> bool {
        self.group
            .is_none_or(|group| kill_process_group(group, signal) != Err(Errno::PERM))
    }

    /// Sends `signal` to the orphans outside the group, and to their groups. Other processes have a parent to tell them.
    pub(crate) fn signal_orphans(&mut self, signal: Signal) {
        for relative in self.orphans() {
            if signal == Signal::TERM {
                self.terminated.insert(relative.group);
            }
            relative.signal(signal);
        }
    }

    /// Sends TERM to the orphans that have not had it. A process may be orphaned at any time.
    pub(crate) fn terminate_new_orphans(&mut self) {
        let had_it = self.terminated.clone();
        for relative in self
            .orphans()
            .iter()
            .filter(|relative| !had_it.contains(&relative.group))
        {
            self.terminated.insert(relative.group);
            relative.signal(Signal::TERM);
            relative.signal(Signal::CONT);
        }
    }

    fn orphans(&mut self) -> Vec<Process> {
        let mut relatives = self.search();
        let orphans = relatives
            .iter()
            .filter(|relative| self.is_adopted(relative) && !self.is_in_group(relative));
        let groups: BTreeSet<i32> = orphans.map(|orphan| orphan.group).collect();
        relatives.retain(|relative| groups.contains(&relative.group));
        relatives
    }

    /// Returns the whole family, zombies included.
    fn search(&mut self) -> Vec<Process> {
        // A group of another user exists, although it may not be signalled.
        self.group
            .take_if(|group| test_kill_process_group(*group) == Err(Errno::SRCH));
        let all = Process::candidates(self.parent);
        self.parent
            .take_if(|parent| !all.iter().any(|process| process.id() == parent.id()));
        let (mut relatives, mut others): (Vec<_>, Vec<_>) = all.into_iter().partition(|process| {
            self.is_in_group(process) || self.is_adopted(process) || self.known.contains(&process.id())
        });
        let mut next = 0;
        while let Some(&Process { pid, .. }) = relatives.get(next) {
            relatives.extend(others.iter().filter(|process| process.parent == pid));
            others.retain(|process| process.parent != pid);
            next += 1;
        }
        self.known = relatives.iter().map(Process::id).collect();
        relatives
    }

    fn is_in_group(&self, process: &Process) -> bool {
        self.group
            .is_some_and(|group| group.as_raw_pid() == process.group)
    }

    /// Excludes the parent's own children: those are older than the command (a testbed), or in its group (`--credentials-command`).
    fn is_adopted(&self, process: &Process) -> bool {
        let is_foreign = |parent: Process| process.parent == parent.pid && process.group != parent.group;
        self.parent.is_some_and(is_foreign) && process.began >= self.began && process.pid != self.reaper
    }
}

impl Process {
    /// Returns the processes that may belong to a family. Empty if `/proc` is missing, or shows the pids of another namespace.
    fn candidates(parent: Option<Process>) -> Vec<Process> {
        let own = getpid().as_raw_pid().to_string();
        if !fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == own.as_str()) {
            return Vec::new();
        }
        // Reading all processes takes long on a large machine.
        if let Some(tree) = parent.and_then(Process::tree) {
            return tree;
        }
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries
            .filter_map(|entry| Process::read(entry.file_name().to_str()?.parse().ok()?))
            .collect()
    }

    /// Returns this process and its descendants. `None` if it has ended, or the kernel lists no children.
    fn tree(self) -> Option<Vec<Process>> {
        let (mut tree, mut next) = (vec![self], 0);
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
        // The reaper is always among the children, so a list without any was not readable.
        let lives = Process::read(self.pid).is_some_and(|now| now.id() == self.id() && !now.has_ended);
        (lives && tree.len() > 1).then_some(tree)
    }

    fn read(pid: i32) -> Option<Process> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        Process::parse(pid, &String::from_utf8_lossy(&stat))
    }

    fn parse(pid: i32, stat: &str) -> Option<Process> {
        // The command's name, in parentheses, may contain anything.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        Some(Process {
            pid,
            parent: fields.get(1)?.parse().ok()?,
            group: fields.get(2)?.parse().ok()?,
            began: fields.get(19)?.parse().ok()?,
            // The state is that of the first thread, and others may go on.
            has_ended: matches!(*fields.first()?, "Z" | "X") && matches!(*fields.get(17)?, "0" | "1"),
        })
    }

    fn id(&self) -> (i32, u64) {
        (self.pid, self.began)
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
    fn one_that_has_ended_but_was_not_waited_for_does_not_run() {
        let (mut child, group) = start("echo ready; read -r _");
        let mut family = Family::of(group, getpid(), 0);
        // Other tests have children, too.
        family.lose_parent();
        let mut ready = [0; 6];
        child.stdout.as_mut().unwrap().read_exact(&mut ready).unwrap();
        assert!(family.is_running());
        drop(child.stdin.take());
        // Its output ends with it. It is not reaped yet.
        child
            .stdout
            .as_mut()
            .unwrap()
            .read_to_end(&mut Vec::new())
            .unwrap();
        while family.is_running() {
            std::thread::yield_now();
        }
        assert!(
            test_kill_process_group(group).is_ok(),
            "the process was reaped, so this shows nothing"
        );
        child.wait().unwrap();
        assert!(!family.is_running());
    }

    #[test]
    fn names_with_parentheses_do_not_mislead() {
        let stat = "9 (a) R 5 66) S 1 77 77 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 4711";
        let process = Process::parse(9, stat).unwrap();
        assert_eq!((process.parent, process.group, process.began), (1, 77, 4711));
        assert!(!process.has_ended);
        assert_eq!(Process::parse(9, "nonsense"), None);
    }
}
