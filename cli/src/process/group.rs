//! Finds and signals the command's processes: its process group and, on Linux, its descendants in other groups.
//!
//! On macOS, a group that has only zombies denies signals, as a group of another user does.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use nix::unistd::{self, getpgid};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use super::procfs::{self, Process, Procfs};

/// The interval at which SIGKILL is repeated. A process can fork between the scan of the process tree and the signal, so a single
/// round may miss the new child.
pub(crate) const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long SIGKILL is repeated. Processes that outlast this time cannot be killed.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(2);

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
    procfs: Procfs,
    /// The command's process group. `None` once the group no longer exists, because its ID may then be
    /// reused.
    group: Option<Pid>,
    /// The `quorlock` process that started the command, and that adopts the command's orphans. `None` if that process has
    /// exited, or if the mount option `hidepid` hides it.
    parent: Option<Process>,
    /// The pid of the reaper. The reaper looks like an adopted orphan, but does not belong to the command.
    reaper: i32,
    /// The command's start time, in clock ticks since boot.
    start_time: u64,
    /// The command's session. `None` without `/proc`.
    session: Option<i32>,
    reach: Reach,
    /// The processes found by the last scan, by pid. These processes are still recognised after their parents have exited.
    known: BTreeMap<i32, Process>,
    /// The process groups of orphans that were already sent SIGTERM. Processes that appear later in these
    /// groups are assumed to be doing cleanup work, and get no further SIGTERM.
    terminated_groups: BTreeSet<i32>,
}

impl ProcessTree {
    /// Returns the process tree of the command that leads `group`. Call this before the command is reaped.
    pub(crate) fn of(group: Pid, parent: Pid, reaper: u32) -> ProcessTree {
        let command = Process::read(group.as_raw_pid());
        ProcessTree {
            procfs: Procfs::detect(),
            group: Some(group),
            // Use the given `parent`, not the command's parent in `/proc`. If `parent` has died, `/proc`
            // shows a process such as init, which also has unrelated orphans.
            parent: Process::read(parent.as_raw_pid()),
            reaper: reaper.try_into().unwrap_or_default(),
            start_time: command.map_or(u64::MAX, |command| command.start_time),
            session: command.map(|command| command.session),
            reach: Reach::All,
            known: BTreeMap::from_iter(command.map(|command| (command.pid, command))),
            terminated_groups: BTreeSet::new(),
        }
    }

    /// Sets which processes all other methods count as the command's.
    pub(crate) fn set_reach(&mut self, reach: Reach) {
        self.reach = reach;
    }

    /// Returns whether any of the command's processes may still be running. Without `/proc`, only the process group can be checked,
    /// and zombies count as running. The check ends early unless `has_time`, and then proves no exit.
    pub(crate) fn is_running(&mut self, has_time: &dyn Fn() -> bool) -> bool {
        // Scan twice, because a single scan can miss a process that is reparented, or that forks and exits, during the scan.
        (0..2).any(|_| {
            self.scan(has_time, &|_| {});
            let has_invisible_members =
                self.group.is_some() && !self.members().any(|member| self.is_in_group(&member));
            !has_time() || has_invisible_members || self.members().any(|member| !member.is_zombie)
        })
    }

    /// Records that the command's parent has died, so that its orphans have been reparented to another
    /// process.
    pub(crate) fn forget_parent(&mut self) {
        self.parent = None;
    }

    /// Returns the pids of the command's running processes.
    pub(crate) fn running(&mut self) -> Vec<i32> {
        self.list().iter().map(|member| member.pid).collect()
    }

    /// Sends `signal` to all of the command's processes. Returns `false` if permission was denied for all of
    /// them, because they belong to another user.
    pub(crate) fn signal(&mut self, signal: Signal) -> bool {
        // Signal the process group first, because scanning `/proc` for the other processes takes time.
        let mut results = Vec::from_iter(self.group.map(|group| kill_process_group(group, signal)));
        self.scan(&|| true, &|_| {});
        let others = self
            .members()
            .filter(|member| !member.is_zombie && !self.is_in_group(member));
        results.extend(others.filter_map(|member| member.signal(signal)));
        results.contains(&Ok(())) || !results.contains(&Err(Errno::PERM))
    }

    /// Sends `signal` to the group, and to the other processes that the last scan has found, as long as `may_signal`.
    pub(crate) fn signal_known(&self, signal: Signal, may_signal: &dyn Fn() -> bool) {
        if may_signal() {
            self.signal_group(signal);
        }
        for member in self.members().take_while(|_| may_signal()) {
            // Since the scan, the process may have changed its group, or left its pid to another process.
            if !self.is_pid_in_group(member.pid)
                && let Some(member) = Process::find(member.id())
            {
                member.signal(signal);
            }
        }
    }

    /// Kills all of the command's processes, when no time is left for them to work.
    ///
    /// A scan of thousands of threads can outlast the lease, but a process that is killed before the scan takes the only link to its
    /// children with it. So each process first gets SIGSTOP, after which it neither works nor loses its children.
    /// Processes outside the command's group are stopped one by one. With thousands of those on a busy host,
    /// that takes seconds, and some can outlast the lease.
    pub(crate) fn kill(&mut self) {
        let stop = |process: &Process| {
            process.signal(Signal::STOP);
        };
        self.signal_known(Signal::STOP, &|| true);
        // The first round leaves out the search of the host, which is slow on a large host.
        self.walk(&|| true, &stop);
        self.kill_each_member();
        let give_up = Instant::now() + KILL_TIMEOUT;
        loop {
            self.scan(&|| true, &stop);
            self.kill_each_member();
            self.signal_group(Signal::KILL);
            // `sudo` stops itself when its child stops. Such a process of another user denies SIGKILL, but accepts SIGCONT.
            self.signal_known(Signal::CONT, &|| true);
            if !self.is_running(&|| true) || Instant::now() >= give_up {
                return;
            }
            thread::sleep(KILL_RETRY_INTERVAL);
        }
    }

    fn kill_each_member(&self) {
        // The youngest go first, because the kernel resumes a stopped process group when the group's parent exits.
        let mut members = Vec::from_iter(self.members().filter(|member| !member.is_zombie));
        members.sort_by_key(|member| member.start_time);
        for member in members.iter().rev() {
            member.signal(Signal::KILL);
        }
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
    /// can be orphaned at any time. Resumes those orphans, too, as long as `may_resume`.
    pub(crate) fn terminate_new_orphans(&mut self, may_resume: &dyn Fn() -> bool) {
        let already_terminated = self.terminated_groups.clone();
        for member in self
            .orphans()
            .iter()
            .filter(|member| !already_terminated.contains(&member.group))
        {
            self.terminated_groups.insert(member.group);
            member.signal(Signal::TERM);
            if may_resume() {
                member.signal(Signal::CONT);
            }
        }
    }

    /// Returns the adopted orphans outside the command's process group, and the other members of their
    /// groups.
    fn orphans(&mut self) -> Vec<Process> {
        self.scan(&|| true, &|_| {});
        let mut members = Vec::from_iter(self.members());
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

    /// Returns the command's running processes that `/proc` shows.
    pub(super) fn list(&mut self) -> Vec<Process> {
        if !self.is_running(&|| true) {
            return Vec::new();
        }
        self.members().filter(|member| !member.is_zombie).collect()
    }

    /// Returns the processes within reach that the last scan has found, including zombies.
    fn members(&self) -> impl Iterator<Item = Process> {
        self.known.values().copied().filter(|member| match self.reach {
            Reach::All => true,
            Reach::Session => self.session.is_none_or(|session| session == member.session),
        })
    }

    /// Brings the known processes up to date, as long as `has_time`. `visit` is called as in [`walk`](Self::walk).
    fn scan(&mut self, has_time: &dyn Fn() -> bool, visit: &dyn Fn(&Process)) {
        self.group = self.group.filter(|group| !self.has_ended(*group));
        self.parent = self.parent.and_then(|parent| Process::find(parent.id()));
        // Without `children` files, the walk reads the whole host anyway.
        if self.parent.is_none() || self.procfs == Procfs::WithoutChildrenFiles {
            self.search_host(has_time);
        }
        self.walk(has_time, visit);
    }

    /// Searches the whole host for members of the group. Without the parent, no known process leads to a new orphan, nor to that
    /// orphan's children in other groups.
    fn search_host(&mut self, has_time: &dyn Fn() -> bool) {
        if self.procfs == Procfs::Unusable || self.group.is_none() {
            return;
        }
        for pid in procfs::all_pids().take_while(|_| has_time()) {
            if !self.known.contains_key(&pid)
                && self.is_pid_in_group(pid)
                && let Some(member) = Process::read(pid).filter(|process| self.is_in_group(process))
            {
                self.known.insert(pid, member);
            }
        }
    }

    /// Walks the process tree from the known processes and the parent's adopted orphans. Calls `visit` for each process before it
    /// lists that process's children. A walk that runs out of time only adds to the known processes.
    fn walk(&mut self, has_time: &dyn Fn() -> bool, visit: &dyn Fn(&Process)) {
        if self.procfs == Procfs::Unusable {
            self.known.clear();
            return;
        }
        let children = self.procfs.children(has_time);
        let unseen_children = |parent: &Process, found: &BTreeMap<i32, Process>| {
            let pids = children.of(parent.pid, has_time).into_iter();
            let unseen = pids.filter(|pid| !found.contains_key(pid));
            Vec::from_iter(unseen.take_while(|_| has_time()).filter_map(Process::read))
        };
        let known = self.known.values().take_while(|_| has_time());
        let mut unlisted = Vec::from_iter(known.filter_map(|known| Process::find(known.id())));
        let mut found = BTreeMap::from_iter(unlisted.iter().map(|process| (process.pid, *process)));
        if let Some(parent) = &self.parent {
            let mut adopted = unseen_children(parent, &found);
            adopted.retain(|process| self.is_in_group(process) || self.is_adopted(process));
            found.extend(adopted.iter().map(|process| (process.pid, *process)));
            unlisted.extend(adopted);
        }
        unlisted.iter().for_each(visit);
        while let Some(process) = unlisted.pop()
            && has_time()
        {
            for child in unseen_children(&process, &found) {
                visit(&child);
                found.insert(child.pid, child);
                unlisted.push(child);
            }
        }
        if has_time() {
            self.known.clear();
        }
        self.known.extend(found);
    }

    /// Returns whether the group has ended. A younger process with the command's pid shows that, too.
    fn has_ended(&self, group: Pid) -> bool {
        let is_reused = self.procfs != Procfs::Unusable
            && Process::read(group.as_raw_pid()).is_some_and(|process| process.start_time > self.start_time);
        // EPERM would mean that the group exists, but belongs to another user.
        is_reused || test_kill_process_group(group) == Err(Errno::SRCH)
    }

    /// Asks the kernel for the group of `pid`, which is much faster than reading the process.
    fn is_pid_in_group(&self, pid: i32) -> bool {
        let actual = getpgid(Some(unistd::Pid::from_raw(pid)));
        self.group
            .is_some_and(|group| actual == Ok(unistd::Pid::from_raw(group.as_raw_pid())))
    }

    fn is_in_group(&self, process: &Process) -> bool {
        self.group
            .is_some_and(|group| group.as_raw_pid() == process.group)
    }

    /// Returns whether `process` is an orphan of the command that `quorlock` has adopted. The other children
    /// of `quorlock` are excluded: testbed servers are older than the command, and `--credentials-command`
    /// runs in the process group of `quorlock` itself. As a container's first process, `quorlock` adopts all
    /// orphans, so one from `docker exec` counts, too, if it is younger than the command.
    fn is_adopted(&self, process: &Process) -> bool {
        self.parent
            .is_some_and(|parent| process.parent == parent.pid && process.group != parent.group)
            && process.start_time >= self.start_time
            && process.pid != self.reaper
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::process::CommandExt;
    use std::process::{Child, Command, Stdio};

    use rustix::process::getpid;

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
        assert!(tree.is_running(&|| true));
        drop(child.stdin.take());
        // The child's stdout closes when the child exits. The child is not reaped yet, so it becomes a
        // zombie.
        child
            .stdout
            .as_mut()
            .unwrap()
            .read_to_end(&mut Vec::new())
            .unwrap();
        while tree.is_running(&|| true) {
            std::thread::yield_now();
        }
        assert!(
            test_kill_process_group(group).is_ok(),
            "the process was reaped, so this shows nothing"
        );
        child.wait().unwrap();
        assert!(!tree.is_running(&|| true));
    }

    /// Returns a command that has exited, and the pid of its orphan, which only a search can find.
    fn tree_with_unknown_orphan() -> (Child, ProcessTree, i32) {
        let (mut child, group) = start("exec 3<&0; cat <&3 >/dev/null & echo $!");
        let mut tree = ProcessTree::of(group, getpid(), 0);
        tree.forget_parent();
        let orphan = std::io::read_to_string(child.stdout.take().unwrap()).unwrap();
        while !Process::read(group.as_raw_pid()).unwrap().is_zombie {
            std::thread::yield_now();
        }
        (child, tree, orphan.trim().parse().unwrap())
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn an_unfinished_scan_forgets_nothing_and_proves_no_exit() {
        for procfs in [Procfs::detect(), Procfs::WithoutChildrenFiles] {
            let (mut child, mut tree, orphan) = tree_with_unknown_orphan();
            tree.procfs = procfs;
            assert!(tree.is_running(&|| false));
            assert!(!tree.known.contains_key(&orphan));
            assert_eq!(tree.running(), [orphan]);
            assert!(tree.is_running(&|| false));
            assert!(tree.known.contains_key(&orphan));
            child.wait().unwrap();
        }
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn a_reused_pid_and_group_get_no_signal() {
        let (mut child, group) = start("read -r _; exit 7");
        let mut tree = ProcessTree::of(group, getpid(), 0);
        tree.forget_parent();
        // The command was an earlier process with this pid.
        tree.start_time -= 1;
        tree.known.get_mut(&group.as_raw_pid()).unwrap().start_time -= 1;
        // A scan without time notices the reused group, but keeps the process.
        assert!(tree.is_running(&|| false));
        tree.signal_known(Signal::KILL, &|| true);
        tree.kill();
        assert!(!tree.is_running(&|| true));
        tree.signal(Signal::KILL);
        assert_eq!(child.wait().unwrap().code(), Some(7));
    }
}
