//! Decides what follows the end of a command or of its lease. It does no input or output, and reads no clock.
//!
//! `docs/reference/tool/running.md` has the same table, and lists the exit codes. A signal or a loss also
//! counts if it comes while the release waits for leftover processes.

use std::time::Duration;

use rustix::process::Signal;

use crate::process::group::Reach;
use crate::process::job::Ended;
use crate::process::signals::{ORDERLY_STOP, STOP};

/// The exit code with which `timeout` reports that the time is up.
pub(super) const TIMED_OUT: i32 = 124;
/// The usual codes with which `timeout` reports that. 137 follows its KILL, and 143 its TERM under
/// `--preserve-status`. With that option, other codes are possible, such as 130 after `-s INT`, or 15 with
/// `-k` in uutils. No code proves that the time was up, because the command may only have passed the code on.
const ALL_TIMED_OUT_CODES: [i32; 3] = [TIMED_OUT, 137, 143];
/// How long `lead` lets its command's other processes exit by themselves. A `tee` that logs the command's
/// output exits just after the command, and SIGTERM would lose the last lines, which explain a crash.
const EXIT_DELAY: Duration = Duration::from_millis(200);
/// The same after a command has succeeded by itself. A process that is still there then makes `lead` fail, so a
/// helper that only flushes its log needs more time.
const SUCCESS_DELAY: Duration = Duration::from_secs(2);
/// A wrapper that fails because of a stop does so within this time.
const REACTION_TIME: Duration = Duration::from_secs(5);

/// The subcommand that runs the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subcommand {
    Run,
    Lead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandState {
    Running,
    /// The command has ended while its lease was held, and may have left processes behind.
    Ended(Ended),
    /// The leftover processes that the release waited for have ended, too.
    Gone(Ended),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseState {
    Held,
    /// The lease is still valid, but has only the time left to stop the command.
    Expiring,
    /// The lease has ended, an operator has broken it, or the reaper has taken it for lost.
    Lost,
}

/// All that the decision depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts<'a> {
    pub(super) subcommand: Subcommand,
    pub(super) kill_after: Duration,
    /// Whether the user has chosen `kill_after`.
    pub(super) is_kill_after_given: bool,
    /// Whether the user has given `--signal`.
    pub(super) is_recipient_given: bool,
    pub(super) command: CommandState,
    /// Whether the command itself is `timeout`, by its file name.
    pub(super) is_command_timeout: bool,
    /// The signals that this process has received.
    pub(super) signals: &'a [Signal],
    /// Ctrl-C goes to the command alone while the command has the terminal.
    pub(super) has_seen_ctrl_c: bool,
    /// For how long the command went on after its last stop signal or Ctrl-C.
    pub(super) outlived_stop_by: Duration,
    pub(super) lease: LeaseState,
}

impl Facts<'_> {
    fn is_told_to_stop(self) -> bool {
        self.has_seen_ctrl_c || STOP.iter().any(|signal| self.signals.contains(signal))
    }

    /// Returns the number of the signal that has killed the command, if the user must be told of it.
    pub(super) fn unexpected_signal(self) -> Option<i32> {
        let (CommandState::Ended(Ended::Signal(number)) | CommandState::Gone(Ended::Signal(number))) =
            self.command
        else {
            return None;
        };
        // Shells do not name these either, because Ctrl-C and `| head` are ordinary ways to end a command.
        let is_ordinary = matches!(Signal::from_named_raw(number), Some(Signal::INT | Signal::PIPE));
        (!is_ordinary && !self.is_told_to_stop()).then_some(number)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The command goes on, and feeds systemd's watchdog itself.
    KeepRunning,
    /// The lock is released at once, and no process gets a signal.
    Release(Ended),
    /// The lease is renewed until the leftover processes have ended.
    AwaitLeftovers(LeftoverPlan),
    /// All processes get SIGTERM at once, and SIGKILL after `kill_after`. The release waits for all of them.
    StopAll,
}

/// How to treat the processes that a command has left behind. The times count from the command's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeftoverPlan {
    /// Which processes are signalled and awaited.
    pub(super) reach: Reach,
    /// Whether the command's children take its place, and stop their workers themselves.
    pub(super) spares_workers: bool,
    /// Whether the tool fails if it has to end a process.
    pub(super) fails_if_terminated: bool,
    /// When the user is told of the processes.
    pub(super) notice_after: Duration,
    pub(super) terminate_after: Duration,
    /// `None`: the processes get no SIGKILL while the lease lasts.
    pub(super) kill_after: Option<Duration>,
    /// How long systemd's watchdog is fed. `None`: without a limit.
    pub(super) feed_for: Option<Duration>,
}

impl LeftoverPlan {
    /// Returns when the children of a shell are no longer spared. A script's trap waits for the command in the
    /// foreground, so a service behind such a script would never hear of the stop.
    pub(super) fn pass_shells_after(self) -> Option<Duration> {
        let time = self.kill_after.map_or(self.notice_after, |limit| limit / 2);
        self.spares_workers.then_some(time)
    }
}

pub(super) fn decide(facts: Facts<'_>) -> Decision {
    let ended = match (facts.command, facts.lease) {
        (_, LeaseState::Lost) | (CommandState::Running, LeaseState::Expiring) => return Decision::StopAll,
        (CommandState::Running, LeaseState::Held) => return Decision::KeepRunning,
        (CommandState::Gone(ended), _) => return Decision::Release(ended),
        (CommandState::Ended(ended), _) => ended,
    };
    let is_told_to_stop = facts.is_told_to_stop();
    // The leftover processes may be handling the signal that has ended the command, so SIGTERM comes later.
    let grace = facts.kill_after;
    let is_leader = facts.subcommand == Subcommand::Lead;
    let has_succeeded_by_itself = ended == Ended::Code(0) && !is_told_to_stop;
    let (reach, terminate_after) = match ended {
        _ if is_leader && has_succeeded_by_itself => (Reach::All, SUCCESS_DELAY),
        // Whatever outlasts a service would run beside the next leader.
        _ if is_leader => (Reach::All, EXIT_DELAY),
        _ if facts.signals.contains(&Signal::TERM) => (Reach::All, Duration::ZERO),
        _ if is_told_to_stop => (Reach::All, grace),
        Ended::Signal(_) => (Reach::All, grace),
        // The whole job has timed out, and `su -c` puts its workers into another session.
        Ended::Code(code) if facts.is_command_timeout && ALL_TIMED_OUT_CODES.contains(&code) => {
            (Reach::All, grace)
        }
        // A deployment starts services on purpose.
        Ended::Code(0) => return Decision::Release(ended),
        // A script that fails leaves its workers behind, but its daemons must live.
        Ended::Code(_) => (Reach::Session, grace),
    };
    if facts.lease == LeaseState::Expiring {
        return Decision::StopAll;
    }
    // A wrapper may end at once, and in any way, while its service has yet to finish an orderly stop.
    let is_orderly_stop = if facts.is_recipient_given {
        has_died_of_orderly_stop(ended, facts.signals)
    } else {
        is_told_to_stop && !has_crashed_after_interrupt(ended, facts)
    };
    let spares_workers = is_leader && is_orderly_stop && !facts.signals.contains(&Signal::ABORT);
    let is_killed = is_leader && (!spares_workers || facts.is_kill_after_given);
    Decision::AwaitLeftovers(LeftoverPlan {
        reach,
        spares_workers,
        // The service has put itself into the background. The exit code 0 would hide that no host serves.
        fails_if_terminated: has_succeeded_by_itself,
        notice_after: if is_killed { terminate_after } else { grace },
        terminate_after,
        kill_after: is_killed.then_some(terminate_after + grace),
        // An orderly stop has its own limit. After a crash, only the watchdog ends a process that hangs.
        feed_for: (!is_told_to_stop).then_some(terminate_after + grace),
    })
}

/// Returns whether the command has failed for another reason than an earlier SIGINT or SIGQUIT.
///
/// Those signals need not be a stop: at SIGQUIT, a JVM prints its threads and goes on. Time alone does not show
/// that, because nginx stops at SIGQUIT, and may take long. But such a stop ends with 0, or reports its signal.
fn has_crashed_after_interrupt(ended: Ended, facts: Facts<'_>) -> bool {
    let is_reported = |signal: Signal| {
        let has_come = facts.signals.contains(&signal) || (signal == Signal::INT && facts.has_seen_ctrl_c);
        has_come && [Ended::Signal(signal.as_raw()), Ended::Code(128 + signal.as_raw())].contains(&ended)
    };
    facts.outlived_stop_by > REACTION_TIME
        && !facts.signals.contains(&Signal::TERM)
        && ended != Ended::Code(0)
        && !ORDERLY_STOP.into_iter().any(is_reported)
}

/// Returns whether the command has died of a forwarded signal that asks for an orderly stop.
fn has_died_of_orderly_stop(ended: Ended, forwarded: &[Signal]) -> bool {
    let is_cause = |signal: &Signal| ended == Ended::Signal(signal.as_raw()) && forwarded.contains(signal);
    ORDERLY_STOP.iter().any(is_cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(ended: Ended, signals: &[Signal]) -> Facts<'_> {
        Facts {
            subcommand: Subcommand::Run,
            kill_after: Duration::from_secs(5),
            is_kill_after_given: false,
            is_recipient_given: false,
            command: CommandState::Ended(ended),
            is_command_timeout: false,
            signals,
            has_seen_ctrl_c: false,
            outlived_stop_by: Duration::ZERO,
            lease: LeaseState::Held,
        }
    }

    #[test]
    fn leftovers_get_their_signal_and_the_watchdog_its_time() {
        for (ended, signals, reach, terminate_after, feed_for) in [
            (Ended::Code(124), &[][..], Reach::Session, 5, Some(10)),
            (Ended::Code(1), &[], Reach::Session, 5, Some(10)),
            (Ended::Signal(9), &[], Reach::All, 5, Some(10)),
            (Ended::Signal(9), &[Signal::HUP], Reach::All, 5, Some(10)),
            (Ended::Code(124), &[Signal::INT], Reach::All, 5, None),
            (Ended::Signal(6), &[Signal::ABORT], Reach::All, 5, None),
            (Ended::Code(0), &[Signal::INT, Signal::TERM], Reach::All, 0, None),
        ] {
            let plan = LeftoverPlan {
                reach,
                spares_workers: false,
                fails_if_terminated: false,
                notice_after: Duration::from_secs(5),
                terminate_after: Duration::from_secs(terminate_after),
                kill_after: None,
                feed_for: feed_for.map(Duration::from_secs),
            };
            let facts = after(ended, signals);
            assert_eq!(decide(facts), Decision::AwaitLeftovers(plan), "{facts:?}");
        }
    }

    fn plan_of_leader(facts: Facts<'_>) -> LeftoverPlan {
        let subcommand = Subcommand::Lead;
        match decide(Facts { subcommand, ..facts }) {
            Decision::AwaitLeftovers(plan) => plan,
            other => panic!("{other:?} for {facts:?}"),
        }
    }

    #[test]
    fn only_an_orderly_stop_spares_a_leaders_processes() {
        // Whether they are spared by default, and with `--signal`.
        for (ended, signals, has_seen_ctrl_c, expected) in [
            (Ended::Signal(15), &[Signal::TERM][..], false, [true, true]),
            (Ended::Signal(2), &[Signal::HUP, Signal::INT], false, [true, true]),
            (Ended::Signal(3), &[Signal::QUIT], false, [true, true]),
            (Ended::Signal(15), &[], false, [false, false]),
            (Ended::Signal(9), &[Signal::TERM], false, [true, false]),
            (Ended::Code(143), &[Signal::TERM], false, [true, false]),
            (Ended::Code(0), &[Signal::TERM], false, [true, false]),
            (Ended::Signal(2), &[], true, [true, false]),
            (Ended::Signal(1), &[Signal::HUP], false, [false, false]),
            (Ended::Signal(6), &[Signal::ABORT], false, [false, false]),
            (
                Ended::Signal(15),
                &[Signal::TERM, Signal::ABORT],
                false,
                [false, false],
            ),
        ] {
            for (is_recipient_given, is_spared) in [false, true].into_iter().zip(expected) {
                for is_kill_after_given in [false, true] {
                    let facts = Facts {
                        is_kill_after_given,
                        is_recipient_given,
                        has_seen_ctrl_c,
                        ..after(ended, signals)
                    };
                    let plan = plan_of_leader(facts);
                    assert_eq!(plan.spares_workers, is_spared, "{facts:?}");
                    assert_eq!(
                        plan.kill_after.is_some(),
                        is_kill_after_given || !is_spared,
                        "{facts:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_failure_long_after_an_interrupt_is_a_crash() {
        for (signals, has_seen_ctrl_c, seconds, ended, is_crash) in [
            (&[Signal::QUIT][..], false, 6, Ended::Code(1), true),
            (&[Signal::QUIT], false, 6, Ended::Signal(9), true),
            (&[Signal::QUIT], false, 6, Ended::Code(130), true),
            (&[Signal::QUIT], false, 6, Ended::Code(143), true),
            (&[Signal::INT], false, 6, Ended::Code(1), true),
            (&[], true, 6, Ended::Code(1), true),
            (&[Signal::QUIT], false, 5, Ended::Code(1), false),
            (&[Signal::QUIT], false, 600, Ended::Code(0), false),
            (&[Signal::QUIT], false, 600, Ended::Code(131), false),
            (&[Signal::INT], false, 600, Ended::Signal(2), false),
            (&[], true, 600, Ended::Code(130), false),
            (&[Signal::QUIT, Signal::TERM], false, 600, Ended::Code(1), false),
        ] {
            let facts = Facts {
                has_seen_ctrl_c,
                outlived_stop_by: Duration::from_secs(seconds),
                ..after(ended, signals)
            };
            let plan = plan_of_leader(facts);
            assert_eq!(plan.spares_workers, !is_crash, "{facts:?}");
            assert_eq!(plan.kill_after.is_some(), is_crash, "{facts:?}");
        }
    }

    #[test]
    fn a_leader_fails_only_for_a_command_that_has_exited_with_0_by_itself() {
        for (code, signals, has_seen_ctrl_c, fails) in [
            (0, &[][..], false, true),
            (0, &[Signal::HUP], false, true),
            (0, &[Signal::TERM], false, false),
            (0, &[], true, false),
            (1, &[], false, false),
        ] {
            let facts = Facts {
                has_seen_ctrl_c,
                ..after(Ended::Code(code), signals)
            };
            let plan = plan_of_leader(facts);
            assert_eq!(plan.fails_if_terminated, fails, "{facts:?}");
            let delay = Duration::from_millis(if fails { 2000 } else { 200 });
            assert_eq!(plan.terminate_after, delay, "{facts:?}");
        }
    }

    #[test]
    fn an_expiring_lease_suffices_only_for_finished_work() {
        for (code, lease, expected) in [
            (0, LeaseState::Expiring, Decision::Release(Ended::Code(0))),
            (0, LeaseState::Lost, Decision::StopAll),
            (124, LeaseState::Expiring, Decision::StopAll),
        ] {
            assert_eq!(
                decide(Facts {
                    lease,
                    ..after(Ended::Code(code), &[])
                }),
                expected
            );
        }
    }
}
