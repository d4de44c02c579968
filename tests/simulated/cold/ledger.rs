//! The record of a run (events, traffic and leases), and the checks of mutual exclusion and token order.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use quorlock::DetachedLease;
use quorlock::change::AgreedView;
use quorlock::simulation::OwnerToken;

use super::observer::owner;
use super::server::take_command;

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

/// Requests that a node has executed, and its replies. A pub/sub message has no requests.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Traffic {
    time: u64,
    client: usize,
    node: usize,
    requests: Vec<u8>,
    replies: Vec<u8>,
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
    /// For each owner token: its client, and when the client first sent a deletion.
    pub(super) first_deletions: BTreeMap<OwnerToken, (usize, u64)>,
    /// The owners of the keys that deletions have found.
    pub(super) deleted: BTreeSet<OwnerToken>,
    /// The views that nodes have installed, until the scenario takes them.
    pub(super) views: Vec<Arc<AgreedView>>,
    pub(super) traffic: Vec<Traffic>,
    /// Whether `traffic` is recorded.
    pub(super) logs_traffic: bool,
}

impl Ledger {
    /// Updates `last_sent` and `first_deletions` from the bytes that a client has written.
    pub(super) fn note_sent(&mut self, time: u64, client: usize, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            match &take_command(&mut bytes)[..] {
                [b"SET", _, value, b"NX", ..] => {
                    self.last_sent.extend(owner(value).map(|it| (it, (client, time))))
                }
                [b"EVAL" | b"EVALSHA", _, words @ ..] => {
                    for word in words {
                        self.note_request(time, client, word);
                    }
                }
                _ => {}
            }
        }
    }

    /// `request.lua` describes the format of a request.
    fn note_request(&mut self, time: u64, client: usize, request: &[u8]) {
        match request {
            [b'a' | b'A' | b's' | b'S' | b'e', rest @ ..] => {
                self.last_sent.extend(owner(rest).map(|it| (it, (client, time))))
            }
            [b'r' | b'b', rest @ ..] => {
                if let Some(owner) = owner(rest) {
                    self.first_deletions.entry(owner).or_insert((client, time));
                }
            }
            _ => {}
        }
    }

    pub(super) fn trace(&mut self, time: u64, client: usize, node: usize, requests: &[u8], replies: &[u8]) {
        if self.logs_traffic {
            self.traffic.push(Traffic {
                time,
                client,
                node,
                requests: requests.to_vec(),
                replies: replies.to_vec(),
            });
        }
    }

    /// Returns the size of the recorded requests to this node.
    pub(super) fn bytes_sent_to(&self, node: usize) -> usize {
        let traffic = self.traffic.iter().filter(|it| it.node == node);
        traffic.map(|it| it.requests.len()).sum()
    }

    pub(super) fn has(&self, event: &str) -> bool {
        self.log.iter().any(|(_, logged, _)| *logged == event)
    }

    /// Returns a hash of the whole run: every byte on the wire with its time, all events and all violations.
    pub(super) fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.traffic, &self.log, &self.violations).hash(&mut hasher);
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
        let traffic = self.traffic.iter().map(|it| {
            let (requests, replies) = (readable(&it.requests), readable(&it.replies));
            let detail = format!("client {}, node {}: {requests} => {replies}", it.client, it.node);
            (it.time, "traffic", detail)
        });
        let mut log = Vec::from_iter(traffic.chain(self.log.iter().cloned()));
        log.sort_by_key(|(time, ..)| *time);
        let line = |(time, event, detail): &(u64, _, _)| format!("{time:>10} {event}: {detail}\n");
        log.iter().map(line).collect()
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
