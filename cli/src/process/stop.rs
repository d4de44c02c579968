//! Decides which processes of a service get a signal at each [`Event`] of its stop. It does no input or
//! output, and reads no clock.
//!
//! The aim is that the service stops as it would without `lead`. In any doubt the stop is passed on, because a
//! lost stop is worse than a doubled one. `docs/reference/tool/running.md` has the same rules as a table.

use std::collections::{BTreeMap, BTreeSet};

use rustix::process::Signal;

/// Which of the tool's own processes have got a stop, besides this one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Witnesses {
    /// The idle child of this process, which is in the same process group.
    pub(super) idle_child: bool,
    pub(super) reaper: bool,
    /// The idle child of the reaper. No sender finds it by the tool's name, group or children.
    pub(super) idle_grandchild: bool,
}

/// To whom the sender has addressed a stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    /// This process, as from Docker. Also any audience that cannot be told.
    Tool,
    /// This process's group, as from `timeout`, or from supervisord with `stopasgroup`.
    Group,
    /// Every process of the cgroup or of the process tree, as from systemd or pm2.
    Everyone,
}

impl Witnesses {
    pub(super) fn audience(self) -> Audience {
        match (self.idle_child, self.reaper, self.idle_grandchild) {
            (true, true, true) => Audience::Everyone,
            (true, false, false) => Audience::Group,
            _ => Audience::Tool,
        }
    }
}

/// What has happened to a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// This process has got SIGTERM, SIGINT or SIGQUIT, and has held that signal back to learn its audience.
    Stop(Signal, Audience),
    /// The terminal has sent SIGINT to the command's process group.
    CtrlC,
    /// After the command's end, this process has got a signal that it does not hold back.
    Forward(Signal),
    /// The command has ended, and further processes may have lost their parent since. This event is repeated.
    ParentEnded,
    /// The shells that have taken the command's place have had their time to end their children.
    ShellsOverdue,
}

impl Event {
    /// Returns the signal that the recipients get.
    pub(super) fn signal(self) -> Signal {
        match self {
            Event::Stop(signal, _) | Event::Forward(signal) => signal,
            Event::CtrlC => Signal::INT,
            Event::ParentEnded | Event::ShellsOverdue => Signal::TERM,
        }
    }
}

/// A running process of the service.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Member {
    pub(super) pid: i32,
    pub(super) parent: i32,
    /// Whether it has left the command's process group.
    pub(super) is_in_other_group: bool,
    pub(super) is_in_other_cgroup: bool,
    pub(super) is_shell: bool,
    pub(super) catches_term: bool,
    /// `None` if `/proc` does not say, as under gVisor.
    pub(super) ignores_stop: Option<bool>,
    /// Whether it may have started after the sender had listed the processes.
    pub(super) is_new: bool,
    /// Whether an earlier [`Delivery`] has counted it as informed.
    pub(super) is_informed: bool,
}

impl Member {
    /// A shell starts its background processes with SIGINT and SIGQUIT ignored, so those count as ignored in
    /// any doubt. The same doubt about SIGTERM would give most services a second SIGTERM.
    fn may_ignore(&self, stop: Signal) -> bool {
        self.ignores_stop.unwrap_or(stop != Signal::TERM)
    }
}

/// All that the decision depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts<'a> {
    pub(super) event: Event,
    /// Whether this process's group has the terminal's foreground, so that Ctrl-C misses the command.
    pub(super) has_foreground: bool,
    /// Whether this process has sent SIGTERM to the command's process group.
    pub(super) has_group_had_term: bool,
    /// The command's pid. `None` once the command has ended.
    pub(super) command: Option<i32>,
    /// The processes that `/proc` shows, which may be none.
    pub(super) members: &'a [Member],
}

/// Who gets the event's signal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Delivery {
    /// Whether the command's process group gets it.
    pub(super) is_for_group: bool,
    /// The other pids that get it. A shell comes before its children, or it would go on with its script when
    /// a child ends.
    pub(super) recipients: Vec<i32>,
    /// The pids that have a stop through this event, from anyone. They get no SIGTERM when their parent ends,
    /// because many services drop their work at a second signal.
    pub(super) informed: BTreeSet<i32>,
}

pub(super) fn decide(facts: Facts<'_>) -> Delivery {
    let members = facts.members;
    match facts.event {
        Event::Stop(stop, audience) => pass_stop_on(stop, audience, facts),
        Event::CtrlC => {
            let has_stop = |member: &Member| {
                !member.is_in_other_group && !member.is_new && !member.may_ignore(Signal::INT)
            };
            Delivery {
                informed: BTreeSet::from_iter(pids(members, has_stop)),
                ..Delivery::default()
            }
        }
        Event::Forward(signal) => {
            let recipients = successors(members);
            let informed = recipients.iter().copied().filter(|_| signal == Signal::TERM);
            Delivery {
                is_for_group: members.is_empty(),
                informed: informed.collect(),
                recipients,
            }
        }
        Event::ParentEnded => Delivery {
            // Without `/proc`, a service cannot be told from its workers.
            is_for_group: members.is_empty() && !facts.has_group_had_term,
            ..terminate_uninformed(successors(members), members)
        },
        Event::ShellsOverdue => {
            let children = behind_shells(&successors(members), members, |_| true);
            terminate_uninformed(children, members)
        }
    }
}

fn pass_stop_on(stop: Signal, audience: Audience, facts: Facts<'_>) -> Delivery {
    let members = BTreeMap::from_iter(facts.members.iter().map(|member| (member.pid, member)));
    let is_interrupt = stop != Signal::TERM;
    let is_for_group = match audience {
        Audience::Everyone => false,
        // No process is known that could take the command's place.
        _ if facts.command.is_none() && members.is_empty() => true,
        // SIGTERM spares the rest of the group, because many workers drop their work at that signal.
        Audience::Group => is_interrupt,
        Audience::Tool => is_interrupt && facts.has_foreground,
    };
    let is_passed = |shell: &Member| match audience {
        Audience::Group if !is_interrupt => true,
        // A shell expects that the terminal has sent an interrupt to its children too, and goes on waiting.
        // But a script with a trap may stop its service in its own way. Only a trap for SIGTERM can be seen,
        // because a shell always catches SIGINT.
        _ => is_interrupt && !shell.catches_term,
    };
    let is_covered = |member: &Member| match audience {
        Audience::Everyone => !member.is_in_other_cgroup,
        _ => is_for_group && !member.is_in_other_group,
    };

    let mut recipients = match facts.command {
        Some(command) => vec![command],
        None => successors(facts.members),
    };
    recipients.extend(behind_shells(&recipients, facts.members, is_passed));
    recipients.retain(|pid| !members.get(pid).map_or(is_for_group, |member| is_covered(member)));

    let informed = pids(facts.members, |member| {
        let may_be_missed = audience == Audience::Everyone && member.is_new;
        let has_stop = (is_covered(member) && !may_be_missed) || recipients.contains(&member.pid);
        has_stop && !member.may_ignore(stop)
    });
    Delivery {
        is_for_group,
        recipients,
        informed: BTreeSet::from_iter(informed),
    }
}

fn terminate_uninformed(mut recipients: Vec<i32>, members: &[Member]) -> Delivery {
    let informed_earlier = BTreeSet::from_iter(pids(members, |member| member.is_informed));
    recipients.retain(|pid| !informed_earlier.contains(pid));
    Delivery {
        is_for_group: false,
        informed: recipients.iter().copied().collect(),
        recipients,
    }
}

/// Returns the processes that take the place of a command that has ended: those whose parent has ended.
fn successors(members: &[Member]) -> Vec<i32> {
    let running = BTreeSet::from_iter(members.iter().map(|member| member.pid));
    pids(members, |member| !running.contains(&member.parent))
}

/// Returns the children of each shell among `parents` for which `is_passed`, and so on for each child that is
/// such a shell. Parents come before their children.
fn behind_shells(parents: &[i32], members: &[Member], is_passed: impl Fn(&Member) -> bool) -> Vec<i32> {
    let shells = BTreeSet::from_iter(pids(members, |member| member.is_shell && is_passed(member)));
    let mut found = parents.to_vec();
    let mut next = 0;
    while let Some(&pid) = found.get(next) {
        if shells.contains(&pid) {
            found.extend(pids(members, |member| member.parent == pid));
        }
        next += 1;
    }
    found.split_off(parents.len())
}

fn pids(members: &[Member], is_wanted: impl Fn(&Member) -> bool) -> Vec<i32> {
    let wanted = members.iter().filter(|member| is_wanted(member));
    wanted.map(|member| member.pid).collect()
}

#[cfg(test)]
mod tests {
    use super::Audience::{Everyone, Group, Tool};
    use super::Event::{CtrlC, Forward, ParentEnded, ShellsOverdue, Stop};
    use super::*;

    const TERM: Signal = Signal::TERM;
    const INT: Signal = Signal::INT;
    const QUIT: Signal = Signal::QUIT;
    const HUP: Signal = Signal::HUP;

    /// Reads a chain of processes, each the parent of the next. Their pids count from 1, which is the command.
    fn chain(text: &str) -> Vec<Member> {
        let processes = text.split_terminator('>').zip(1..);
        let members = processes.map(|(words, pid)| Member {
            pid,
            parent: pid - 1,
            is_in_other_group: words.contains("setsid"),
            is_in_other_cgroup: words.contains("moved"),
            is_shell: words.contains("shell"),
            catches_term: words.contains("trapping"),
            ignores_stop: (!words.contains("gvisor")).then(|| words.contains("ignoring")),
            is_new: words.contains("new"),
            is_informed: words.contains("informed"),
        });
        members
            .filter(|member| member.pid > 1 || !text.starts_with("ended"))
            .collect()
    }

    /// Returns the recipients and the informed processes, as in `group 3 / 1 2 3`.
    fn outcome(event: Event, has_foreground: bool, processes: &str) -> String {
        let delivery = decide(Facts {
            event,
            has_foreground,
            has_group_had_term: processes.contains("after TERM for the group"),
            command: (!processes.starts_with("ended")).then_some(1),
            members: &chain(processes),
        });
        let mut words = Vec::from_iter(delivery.is_for_group.then(|| "group".to_owned()));
        words.extend(delivery.recipients.iter().map(i32::to_string));
        words.push("/".to_owned());
        words.extend(delivery.informed.iter().map(i32::to_string));
        words.join(" ")
    }

    #[test]
    fn each_stop_reaches_the_processes_of_the_table() {
        #[rustfmt::skip]
        let table = [
            (TERM, Tool,     "server > worker",                         "1 / 1"),
            (TERM, Tool,     "shell > server > worker",                 "1 / 1"),
            (TERM, Tool,     "ended > server > worker",                 "2 / 2"),
            (INT,  Tool,     "server > shell > worker",                 "1 / 1"),
            (INT,  Tool,     "shell > shell > server > worker",         "1 2 3 / 1 2 3"),
            (QUIT, Tool,     "shell > trapping shell > server",         "1 2 / 1 2"),
            (INT,  Tool,     "trapping shell > server",                 "1 / 1"),
            (INT,  Tool,     "shell > ignoring server",                 "1 2 / 1"),
            (INT,  Tool,     "ended > shell > server > worker",         "2 3 / 2 3"),
            (TERM, Group,    "server > worker",                         "1 / 1"),
            (TERM, Group,    "trapping shell > shell > server > worker", "1 2 3 / 1 2 3"),
            (INT,  Group,    "trapping shell > server > worker",        "group / 1 2 3"),
            (QUIT, Group,    "shell > new server > ignoring worker",    "group / 1 2"),
            (INT,  Group,    "shell > setsid server > setsid worker",   "group 2 / 1 2"),
            (TERM, Everyone, "shell > server > worker",                 "/ 1 2 3"),
            (TERM, Everyone, "ended > setsid server > worker",          "/ 2 3"),
            (INT,  Everyone, "shell > ignoring server",                 "/ 1"),
            (TERM, Everyone, "ended > new server",                      "/"),
            (TERM, Everyone, "moved server > moved worker",             "1 / 1"),
            (TERM, Everyone, "ended > moved server > moved worker",     "2 / 2"),
            (INT,  Everyone, "shell > moved server > moved worker",     "2 / 1 2"),
            (TERM, Everyone, "server > moved worker",                   "/ 1"),
            (INT,  Tool,     "gvisor shell > gvisor server",            "1 2 /"),
            (QUIT, Tool,     "gvisor shell > gvisor server",            "1 2 /"),
            (TERM, Tool,     "ended > gvisor server",                   "2 / 2"),
            // `/proc` is missing, or hides the processes.
            (TERM, Tool,     "",                                        "1 /"),
            (INT,  Group,    "",                                        "group /"),
            (TERM, Everyone, "",                                        "1 /"),
            (TERM, Tool,     "ended",                                   "group /"),
        ];
        for (stop, audience, processes, expected) in table {
            let found = outcome(Stop(stop, audience), false, processes);
            assert_eq!(found, expected, "{stop:?} to {audience:?}: {processes}");
        }
    }

    #[test]
    fn each_later_event_reaches_the_processes_of_the_table() {
        #[rustfmt::skip]
        let table = [
            (CtrlC,         "ended > server > worker",                          "/ 2 3"),
            (CtrlC,         "ended > ignoring server > setsid worker",          "/"),
            (CtrlC,         "ended > new server",                               "/"),
            (CtrlC,         "ended > gvisor server",                            "/"),
            (Forward(HUP),  "ended > shell > server",                           "2 /"),
            (Forward(INT),  "ended > shell > server",                           "2 /"),
            (Forward(TERM), "ended > informed server > worker",                 "2 / 2"),
            (ParentEnded,   "ended > shell > server",                           "2 / 2"),
            (ParentEnded,   "ended > ignoring server",                          "2 / 2"),
            (ParentEnded,   "ended > informed server > worker",                 "/"),
            (ShellsOverdue, "ended > trapping shell > shell > server > worker", "3 4 / 3 4"),
            (ShellsOverdue, "ended > shell > informed shell > server",          "4 / 4"),
            (ShellsOverdue, "ended > server > shell > worker",                  "/"),
            // `/proc` is missing, or hides the processes.
            (Forward(TERM), "ended after TERM for the group",                   "group /"),
            (ParentEnded,   "ended",                                            "group /"),
            (ParentEnded,   "ended after TERM for the group",                   "/"),
            (ShellsOverdue, "ended",                                            "/"),
        ];
        for (event, processes, expected) in table {
            assert_eq!(
                outcome(event, false, processes),
                expected,
                "{event:?}: {processes}"
            );
        }
    }

    #[test]
    fn the_terminals_foreground_turns_only_an_interrupt_into_one_for_the_group() {
        for (stop, audience, expected) in [
            (INT, Tool, "group / 1 2"),
            (QUIT, Tool, "group / 1 2"),
            (TERM, Tool, "1 / 1"),
            (INT, Everyone, "/ 1 2"),
        ] {
            let found = outcome(Stop(stop, audience), true, "trapping shell > server");
            assert_eq!(found, expected, "{stop:?} to {audience:?}");
        }
    }

    #[test]
    fn the_witnesses_tell_the_senders_apart() {
        for (sender, [idle_child, reaper, idle_grandchild], expected) in [
            ("docker stop", [false, false, false], Tool),
            ("kill $(pidof quorlock)", [false, true, false], Tool),
            ("pkill -P, or pkill -f through timeout", [true, true, false], Tool),
            ("pkill cat", [true, false, true], Tool),
            ("timeout", [true, false, false], Group),
            ("systemd", [true, true, true], Everyone),
        ] {
            let witnesses = Witnesses {
                idle_child,
                reaper,
                idle_grandchild,
            };
            assert_eq!(witnesses.audience(), expected, "{sender}");
        }
    }
}
