//! The record of a run (events, traffic and leases), and the checks of mutual exclusion and token order.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};

use quorlock::DetachedLease;
use quorlock::simulation::OwnerToken;

use super::server::{self, acquiring_or_extending_owner};

/// An interval in which a client may rely on a lease. Times are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    pub(super) client: usize,
    pub(super) token: u64,
    /// The index of the hold that acquired the lock. An attached lease has the same index as the lease that was detached.
    pub(super) grant: usize,
    /// A lower bound on when the attempt began.
    pub(super) asked: u64,
    pub(super) from: u64,
    pub(super) to: u64,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) log: Vec<(u64, &'static str, String)>,
    pub(super) violations: Vec<String>,
    pub(super) holds: Vec<Hold>,
    /// Detached leases that no client has attached yet, each with the index of its grant.
    pub(super) detached: Vec<(usize, DetachedLease)>,
    /// For each owner token: its client, and when the client last sent a request that sets or extends a key.
    pub(super) last_sent: BTreeMap<OwnerToken, (usize, u64)>,
    /// The number of pub/sub messages that the nodes have sent, counted for each subscriber. They are too many for the log.
    pub(super) messages: u64,
    /// What the scenario has measured. The largest value of each figure over all seeds is printed.
    pub(super) figures: Vec<(String, u64)>,
    /// A running hash of all requests and replies, with their times.
    traffic: DefaultHasher,
    /// Whether requests and replies also go into the log.
    pub(super) logs_traffic: bool,
}

impl Ledger {
    /// Updates `last_sent` from the bytes that a client has written.
    pub(super) fn note_sent(&mut self, time: u64, client: usize, bytes: &[u8]) {
        let lines = Vec::from_iter(bytes.split(|byte| *byte == b'\n'));
        let in_script = lines.iter().copied().filter_map(acquiring_or_extending_owner);
        // Each word of a command follows a line with its length.
        let in_plain_set = lines.windows(7).filter_map(|words| match words {
            [b"SET\r", _, _, _, value, _, b"NX\r"] => server::owner(value),
            _ => None,
        });
        for owner in in_script.chain(in_plain_set) {
            self.last_sent.insert(owner, (client, time));
        }
    }

    /// Records that a node has executed `requests` from a client.
    pub(super) fn trace(&mut self, time: u64, client: usize, node: usize, requests: &[u8], replies: &[u8]) {
        (time, client, node, requests, replies).hash(&mut self.traffic);
        if self.logs_traffic {
            let (requests, replies) = (readable(requests), readable(replies));
            let detail = format_args!("client {client} to node {node}: {requests} => {replies}");
            self.note(time, "traffic", detail);
        }
    }

    /// Records that a node has sent a pub/sub message to a client.
    pub(super) fn trace_message(&mut self, time: u64, client: usize, node: usize, message: &[u8]) {
        self.messages += 1;
        (time, client, node, message).hash(&mut self.traffic);
        if self.logs_traffic {
            let message = readable(message);
            self.note(
                time,
                "traffic",
                format_args!("node {node} to client {client}: {message}"),
            );
        }
    }

    /// Returns a hash of the whole run: every byte on the wire with its time, all events and all violations.
    pub(super) fn digest(&self) -> u64 {
        let mut hasher = self.traffic.clone();
        for entry in self.log.iter().filter(|(_, event, _)| *event != "traffic") {
            entry.hash(&mut hasher);
        }
        self.violations.hash(&mut hasher);
        hasher.finish()
    }

    pub(super) fn note(&mut self, time: u64, event: &'static str, detail: impl Display) {
        self.log.push((time, event, detail.to_string()));
    }

    pub(super) fn add_to(&self, tally: &mut BTreeMap<&'static str, u64>) {
        for (_, event, _) in &self.log {
            *tally.entry(event).or_default() += 1;
        }
        if self.messages > 0 {
            *tally.entry("message").or_default() += self.messages;
        }
    }

    /// Returns the log in the order of time. Each process notes its events when it runs, which may be ahead of the others.
    pub(super) fn text(&self) -> String {
        let mut log = Vec::from_iter(&self.log);
        log.sort_by_key(|(time, ..)| *time);
        let line = |(time, event, detail): &(u64, _, _)| format!("{time:>10} {event}: {detail}\n");
        log.into_iter().map(line).collect()
    }

    /// Checks that no two leases were valid at once.
    pub(super) fn check_exclusion(&mut self) {
        self.check("two holders", |_, a, b| {
            a.grant != b.grant && b.from < a.to.min(b.to)
        });
    }

    /// Checks that a grant's token is larger than those of all grants that were at least `apart` before its attempt.
    pub(super) fn check_tokens(&mut self, apart: u64) {
        self.check("a token has not risen", |is_grant, a, b| {
            is_grant && a.from + apart <= b.asked && b.token <= a.token
        });
    }

    /// Reports the first pair of holds for which `is_wrong` returns true. Its first argument is whether the later hold is a new grant.
    fn check(&mut self, what: &str, is_wrong: impl Fn(bool, &Hold, &Hold) -> bool) {
        let holds = || self.holds.iter().enumerate();
        let mut pairs = holds().flat_map(|b| holds().map(move |a| (a, b)));
        let found =
            pairs.find(|((i, a), (j, b))| i != j && a.from <= b.from && is_wrong(b.grant == *j, a, b));
        if let Some(((_, a), (_, b))) = found {
            let show = |hold: &Hold| {
                format!(
                    "client {} from {} to {} with token {}",
                    hold.client, hold.from, hold.to, hold.token
                )
            };
            self.violations.push(format!("{what}: {}; {}", show(a), show(b)));
        }
    }
}

/// Renders RESP on one line, without the lengths and the texts of scripts.
fn readable(resp: &[u8]) -> String {
    let text = String::from_utf8_lossy(resp);
    let words: Vec<&str> = text
        .split("\r\n")
        .filter(|word| !word.starts_with(['*', '$']) || *word == "$-1")
        .map(|word| if word.contains('\n') { "<script>" } else { word })
        .collect();
    words.join(" ")
}
