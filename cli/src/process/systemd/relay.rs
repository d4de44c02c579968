//! Decides what systemd is told, and when. It does no input or output, and reads no clock.
//!
//! Under `Type=notify`, systemd starts its watchdog at the first `READY=1` or `WATCHDOG=1`. If this process has sent neither, the
//! command starts as it would alone. Otherwise this process feeds the watchdog until the command has started.

use std::time::Duration;

use tokio::time::Instant;

/// The time that a command gets to start after a wait. It is the default of `TimeoutStartSec`, whose value systemd does not pass on.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// How often a waiting `run` extends the unit's start timeout.
const EXTEND_INTERVAL: Duration = Duration::from_secs(1);
/// How many times this process feeds systemd's watchdog in each watchdog period. systemd advises twice, but with more frequent feeds a
/// command that has just started has most of a period left for its own first feed.
const FEEDS_PER_PERIOD: u32 = 4;

const READY: &str = "READY=1";
const FEED: &str = "WATCHDOG=1";

/// What this process is doing, as far as systemd needs to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No command has run yet: this process connects or acquires.
    Acquiring,
    /// `lead` waits for its term, which counts as ready.
    StandingBy,
    /// The command runs.
    Running { pid: u32 },
    /// The command has ended: this process releases, or campaigns again.
    Busy,
    /// The command has ended, but a leftover process ignores SIGTERM. The watchdog must expire, so that systemd ends that process.
    Hung,
    /// `run` succeeds without its command. systemd would fail a unit that exits before it is ready.
    Skipped,
}

/// The state between the command and systemd. Each event returns the messages for systemd.
pub(super) struct Relay {
    outlives_command: bool,
    /// A step of a service's script must not extend the limits of the whole unit.
    pub(super) is_main_process: bool,
    phase: Phase,
    /// What keeps this process from connecting, in one line.
    obstacle: Option<String>,
    /// The pid of the latest command. Its last message may be read after its end.
    command: Option<u32>,
    watchdog_period: Option<Duration>,
    has_started_watchdog: bool,
    /// While the command starts or stops: when this process stops feeding the watchdog for it.
    feeds_until: Option<Instant>,
    last_feed: Instant,
    last_extension: Instant,
}

impl Relay {
    pub(super) fn new(outlives_command: bool, watchdog_period: Option<Duration>, now: Instant) -> Relay {
        Relay {
            outlives_command,
            is_main_process: true,
            phase: Phase::Acquiring,
            obstacle: None,
            command: None,
            watchdog_period,
            has_started_watchdog: false,
            feeds_until: None,
            last_feed: now,
            last_extension: now,
        }
    }

    pub(super) fn enter(&mut self, phase: Phase, now: Instant) -> Vec<String> {
        self.phase = phase;
        match phase {
            Phase::StandingBy => {
                self.has_started_watchdog = true;
                vec![format!("{READY}\n{}", self.status())]
            }
            Phase::Running { pid } => {
                // An earlier term's command may have started the watchdog, too.
                self.has_started_watchdog |= self.command.is_some();
                self.command = Some(pid);
                self.feeds_until = self.has_started_watchdog.then_some(now + START_TIMEOUT);
                let had_obstacle = self.obstacle.take().is_some();
                Vec::from_iter((self.outlives_command || had_obstacle).then(|| self.status()))
            }
            Phase::Skipped => vec![format!("{READY}\nSTATUS=skipped")],
            Phase::Acquiring | Phase::Busy | Phase::Hung => Vec::new(),
        }
    }

    /// Shows or clears what keeps this process from connecting. Once a command has started, the status belongs to that command,
    /// until `lead` campaigns again.
    pub(super) fn set_obstacle(&mut self, obstacle: Option<String>) -> Vec<String> {
        let is_between_terms = self.outlives_command && matches!(self.phase, Phase::Busy | Phase::StandingBy);
        let is_left_to_command = self.command.is_some() && !is_between_terms;
        // A step of a service's script must not overwrite the status of the whole unit.
        if is_left_to_command || !(self.is_main_process || self.outlives_command) {
            return Vec::new();
        }
        self.obstacle = obstacle;
        vec![self.status()]
    }

    fn status(&self) -> String {
        let text = match (&self.obstacle, self.phase) {
            (Some(obstacle), _) => obstacle,
            (None, Phase::StandingBy) => "standing by",
            (None, Phase::Running { .. }) if self.outlives_command => "leading",
            (None, _) => "",
        };
        format!("STATUS={text}")
    }

    /// Returns when to call [`Relay::tick`].
    pub(super) fn next_tick(&self) -> Option<Instant> {
        self.next_feed().into_iter().chain(self.next_extension()).min()
    }

    pub(super) fn tick(&mut self, now: Instant) -> Vec<String> {
        let mut messages = Vec::new();
        if self.next_extension().is_some_and(|due| due <= now) {
            self.last_extension = now;
            messages.push(format!("EXTEND_TIMEOUT_USEC={}", START_TIMEOUT.as_micros()));
        }
        if self.next_feed().is_some_and(|due| due <= now) {
            self.last_feed = now;
            self.has_started_watchdog = true;
            messages.push(FEED.to_owned());
        }
        messages
    }

    /// Handles a notification from one of the command's processes.
    pub(super) fn pass_on(&mut self, text: &str, sender: Option<u32>, now: Instant) -> Vec<String> {
        let mut messages = Vec::new();
        for line in text.lines() {
            // systemd does not restart a running watchdog at `READY=1`, but the service expects a whole period.
            if line == READY && self.next_feed().is_some() {
                messages.push(FEED.to_owned());
            }
            self.follow(line, now);
            // This message would have stopped the watchdog, so the service may not feed it while it shuts down.
            if line == "STOPPING=1" && !self.is_passed_on(line, sender) {
                self.feeds_until = Some(now + START_TIMEOUT);
            }
        }
        let lines = Vec::from_iter(text.lines().filter(|line| self.is_passed_on(line, sender)));
        if !lines.is_empty() {
            messages.push(lines.join("\n"));
        }
        messages
    }

    /// Applies what the command says about its start and its watchdog.
    fn follow(&mut self, line: &str, now: Instant) {
        if line == READY || line == FEED {
            self.feeds_until = None;
        } else if let Some(period) = microseconds(line, "WATCHDOG_USEC=") {
            self.watchdog_period = (!period.is_zero()).then_some(period);
        } else if let Some(extension) = microseconds(line, "EXTEND_TIMEOUT_USEC=")
            && self.feeds_until.is_some()
        {
            self.feeds_until = self.feeds_until.max(now.checked_add(extension));
        }
    }

    fn is_passed_on(&self, line: &str, sender: Option<u32>) -> bool {
        match line.split_once('=').map(|(name, _)| name) {
            // This process must stay the main one, and the file descriptor of a barrier ends here.
            Some("MAINPID" | "MAINPIDFD" | "MAINPIDFDID" | "BARRIER") => false,
            // systemd would end a unit that has only lost its term, or one of its command's children.
            Some("STOPPING") => !self.outlives_command && sender == self.command,
            // A leftover process must not keep the watchdog from expiring.
            Some("WATCHDOG" | "WATCHDOG_USEC" | "EXTEND_TIMEOUT_USEC") => self.phase != Phase::Hung,
            // The sender may be a service behind a wrapper script.
            _ => true,
        }
    }

    fn next_feed(&self) -> Option<Instant> {
        let due = self
            .last_feed
            .checked_add(self.watchdog_period? / FEEDS_PER_PERIOD)?;
        match self.phase {
            Phase::Running { .. } => (due <= self.feeds_until?).then_some(due),
            Phase::Hung => None,
            _ => Some(due),
        }
    }

    fn next_extension(&self) -> Option<Instant> {
        let is_waiting_run = self.phase == Phase::Acquiring && !self.outlives_command && self.is_main_process;
        is_waiting_run.then_some(self.last_extension + EXTEND_INTERVAL)
    }
}

fn microseconds(line: &str, prefix: &str) -> Option<Duration> {
    line.strip_prefix(prefix)?.parse().ok().map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One feed in each second.
    const PERIOD: Option<Duration> = Some(Duration::from_secs(4));
    const RUNNING: Phase = Phase::Running { pid: 7 };

    #[test]
    fn watchdog_is_not_started_for_a_command_that_did_not_wait() {
        let now = Instant::now();
        let mut relay = Relay::new(false, PERIOD, now);
        assert!(relay.tick(now).is_empty());
        assert!(relay.enter(RUNNING, now).is_empty());
        assert_eq!(relay.next_tick(), None);
    }

    #[test]
    fn start_is_covered_for_a_bounded_time() {
        for (said, expected) in [
            ("STATUS=loading", 90),
            ("EXTEND_TIMEOUT_USEC=200000000", 200),
            ("EXTEND_TIMEOUT_USEC=1", 90),
            ("EXTEND_TIMEOUT_USEC=soon", 90),
            ("WATCHDOG_USEC=2000000", 180),
            ("WATCHDOG_USEC=0", 0),
            ("WATCHDOG=1", 0),
            ("READY=1\nSTOPPING=1", 90),
            ("STOPPING=1\nWATCHDOG=1", 0),
            ("READY=1\nEXTEND_TIMEOUT_USEC=200000000", 0),
        ] {
            for before in [Phase::StandingBy, RUNNING] {
                let now = Instant::now();
                let mut relay = Relay::new(true, PERIOD, now);
                relay.enter(before, now);
                relay.enter(RUNNING, now);
                relay.pass_on(said, None, now);
                let ticks = (0..1_000).map_while(|_| relay.next_tick().map(|due| relay.tick(due)));
                assert_eq!(Vec::from_iter(ticks.flatten()), vec![FEED; expected], "{said}");
            }
        }
    }

    #[test]
    fn a_hung_leftover_cannot_feed_the_watchdog() {
        let now = Instant::now();
        let mut relay = Relay::new(true, Some(Duration::from_secs(2)), now);
        relay.enter(Phase::Hung, now);
        assert_eq!(relay.next_tick(), None);
        assert_eq!(
            relay.pass_on("WATCHDOG=1\nSTATUS=busy", None, now),
            ["STATUS=busy"]
        );
    }
}
