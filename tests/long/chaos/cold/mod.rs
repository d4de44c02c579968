//! Chaos in which no client keeps running: each is a process that lives for one lock. Each round leaves a detached lease on a
//! bare quorum, and strikes nodes of that quorum. No leases overlap, tokens rise, and locks return without an operator.
//!
//! The nodes outside the quorum keep their data and answer after a strike. So the window and the agreed view are never lost, which
//! the limits in `docs/design/data-loss.md` assume. With an even seed, only the nodes know the guard window.

pub(crate) mod client;
mod clients;
mod servers;

use std::collections::VecDeque;
use std::time::Duration;

use quorlock::testbed::Testbed;
use tokio::time::{Instant, sleep};
use tokio_postgres::Client;

use crate::chaos::changes::plan;
use crate::chaos::history::{TABLES, now};
use crate::chaos::overlaps::overlaps;
use crate::chaos::report::{Counts, count, spans, table, tokens_in_order};
use crate::chaos::{number, seconds, seed};
use client::{ALL_VOTE, DEEDS, GUARD, Role, WINDOW, builder};
use clients::{COMMON, Clients};
use common::postgres::Database;
use common::{PATIENCE, within};
use servers::{ADDRESSES, FAULTS, Fault, SERVERS, Servers};

/// The locks that rounds aim at, in turn: keys of one round must not be in the way of the next.
const AIMED: i32 = 4;
/// A client that has missed the nodes with the stored window registers for the default one, and a change waits for that.
const RECOVERY: Duration = PATIENCE.saturating_mul(3);
/// How much longer the trial may go on, until everything has occurred.
const OVERTIME: Duration = Duration::from_secs(300);

/// When a round has a spell without any client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Spell {
    BeforeTheLease,
    AfterTheStrike,
}

struct Trial<'a> {
    servers: Servers<'a>,
    clients: Clients,
    history: Client,
    random: fastrand::Rng,
    is_window_stored: bool,
    /// The addresses of the set.
    members: Vec<usize>,
    /// Each fault once, in a random order; then again.
    pending: VecDeque<Fault>,
    faults: Counts,
    rounds: Counts,
}

pub(crate) async fn trial() {
    let (goal, seed) = (Duration::from_secs(seconds().unwrap_or(30) as u64), seed());
    let is_window_stored = seed.is_multiple_of(2);
    println!("{goal:?}, QUORLOCK_SEED={seed}, the nodes store the window: {is_window_stored}");
    let builder = Testbed::builder()
        .nodes(SERVERS)
        .proxies(true)
        // Of the policies that spare the records, this one evicts locks first.
        .arg("maxmemory-policy", "volatile-ttl")
        // An image is a copy of files, which a rewrite would replace meanwhile.
        .arg("auto-aof-rewrite-percentage", "0")
        .arg("repl-diskless-sync-delay", "0");
    let (testbed, database) = (builder.start().await.unwrap(), Database::create().await);
    let (servers, members) = (Servers::new(&testbed, seed), Vec::from_iter(0..5));
    let urls = servers.urls(&members);
    if is_window_stored {
        let operator = client::builder(&urls, true).connect_timeout(PATIENCE).observe();
        let operator = operator.connect().await.unwrap();
        operator.set_guard_window(WINDOW).await.unwrap();
    }
    let mut trial = Trial {
        servers,
        clients: Clients::new(urls, &database, is_window_stored),
        history: database.connect().await,
        random: fastrand::Rng::with_seed(seed),
        is_window_stored,
        members,
        pending: VecDeque::new(),
        faults: Counts::new(),
        rounds: Counts::new(),
    };
    trial.history.batch_execute(TABLES).await.unwrap();
    let began = Instant::now();
    for round in 0.. {
        trial.round(round).await;
        let missing = trial.missing().await;
        if missing.is_empty() && began.elapsed() >= goal {
            break;
        }
        assert!(began.elapsed() < goal + OVERTIME, "never occurred: {missing:?}");
    }
    trial.check().await;
}

impl Trial<'_> {
    async fn round(&mut self, round: i32) {
        let lock = COMMON + round % AIMED;
        let spell = match round % 6 {
            0 => Some(Spell::BeforeTheLease),
            3 => Some(Spell::AfterTheStrike),
            _ => None,
        };
        let mut others = self.members.clone();
        self.random.shuffle(&mut others);
        let quorum = others.split_off(others.len() / 2);
        let is_blunt = spell == Some(Spell::AfterTheStrike);
        let faults = self.draw(quorum.len(), is_blunt);
        let changes = faults.contains(&Fault::SetChanged);
        // Where rivals reach the lease's other nodes, its registration stops them, and the guard is not tested.
        let hides = !is_blunt && !changes && self.random.u8(..3) > 0;
        let hidden = if hides { &quorum[faults.len()..] } else { &[] };
        let strikes: Vec<(usize, Fault)> = quorum.iter().copied().zip(faults).collect();
        let (time, members) = (now() / 1_000_000, &self.members);
        println!(
            "{time} ms: job{lock} on {quorum:?} of {members:?}: {strikes:?}, {hidden:?} cut off, spell: {spell:?}"
        );
        self.servers.prepare(&strikes).await;
        if spell == Some(Spell::BeforeTheLease) {
            self.spell(Spell::BeforeTheLease).await;
        }
        let frozen = (!is_blunt).then(|| self.clients.freeze(lock));
        let until = self.aim(lock, &others).await;
        for (address, fault) in &strikes {
            self.servers.strike(*address, *fault, lock).await;
            let when = if is_blunt { ", before a spell" } else { "" };
            *self.faults.entry(format!("{fault:?}{when}")).or_default() += 1;
        }
        let size = format!("struck {} of {} nodes", strikes.len(), self.members.len());
        self.note(size);
        if now() < until {
            self.note("struck while the lease was valid".into());
        }
        if !hidden.is_empty() {
            self.servers.cut(hidden);
            self.note("cut off the rest of the quorum".into());
        }
        if is_blunt {
            self.servers.resume(&strikes);
            self.spell(Spell::AfterTheStrike).await;
        }

        let hang = Duration::from_millis(self.random.u64(100..GUARD.as_millis() as u64));
        let target = changes.then(|| self.another_set());
        let resume = async {
            sleep(hang).await;
            self.servers.heal(hidden);
            self.servers.resume(&strikes);
        };
        let recovery = async {
            tokio::join!(resume, self.change(target.as_deref()));
            self.locks_return(lock).await;
        };
        self.clients.compete_during(lock, frozen, recovery).await;
        if let Some(target) = target {
            self.members = target;
        }
    }

    fn note(&mut self, what: String) {
        *self.rounds.entry(what).or_default() += 1;
    }

    /// Returns one to `most` faults. Several hide no flaw: one node that votes too early gives a rival its quorum.
    ///
    /// A blunt strike meets no rival while the lease is valid, so its faults stay pending.
    fn draw(&mut self, most: usize, is_blunt: bool) -> Vec<Fault> {
        let wanted = self.random.usize(1..=most);
        if is_blunt {
            return self.random.choose_multiple(FAULTS, wanted);
        }
        if self.pending.is_empty() {
            self.pending.extend(FAULTS);
            self.random.shuffle(self.pending.make_contiguous());
        }
        let drawn = wanted.min(self.pending.len());
        self.pending.drain(..drawn).collect()
    }

    /// Leaves a detached lease that the nodes `others` lack. Returns its deadline.
    async fn aim(&self, lock: i32, others: &[usize]) -> i64 {
        self.servers.cut(others);
        let moment = number(&self.history, "SELECT nextval('moment')").await;
        let detached = format!(
            "SELECT coalesce(max(until), 0) FROM leases
            WHERE resource = {lock} AND won > {moment} AND handle IS NOT NULL"
        );
        within(RECOVERY, "a bare quorum gives a lock", async || {
            self.clients.run(Role::Detaches, lock).await;
            number(&self.history, &detached).await > 0
        })
        .await;
        self.servers.heal(others);
        number(&self.history, &detached).await
    }

    /// Waits, without any client, for longer than the guard and all registrations.
    async fn spell(&mut self, spell: Spell) {
        sleep(GUARD).await;
        let is_over = async || !self.servers.know_clients(&self.members).await;
        within(RECOVERY, "all registrations end", is_over).await;
        self.note(format!("with a spell: {spell:?}"));
    }

    /// Returns three or five addresses, which are not the members.
    fn another_set(&mut self) -> Vec<usize> {
        loop {
            let size = if self.random.u8(..3) == 0 { 3 } else { 5 };
            let mut target = self.random.choose_multiple(0..ADDRESSES, size);
            target.sort_unstable();
            if target != self.members {
                return target;
            }
        }
    }

    /// Changes the set, if there is a target. Clients that start afterwards have the new list.
    async fn change(&self, target: Option<&[usize]>) {
        let Some(target) = target else { return };
        let operator = builder(&self.servers.urls(&self.members), self.is_window_stored);
        let mut proposer = operator.connect_timeout(PATIENCE).proposer().unwrap();
        let address = |address: &usize| self.servers.proxy(*address).addr().to_string();
        let plan = plan(&mut proposer, &Vec::from_iter(target.iter().map(address))).await;
        proposer.carry_out(&plan).await.unwrap();
        self.clients.give_list(self.servers.urls(target));
    }

    /// Waits until clients that start from now on get the lock, and find that all nodes vote.
    async fn locks_return(&self, lock: i32) {
        let new = format!("worker > {}", self.clients.started());
        let granted = format!("SELECT count(*) FROM leases WHERE {new} AND resource = {lock}");
        let all_vote = format!("SELECT count(*) FROM counted WHERE {new} AND what = '{ALL_VOTE}'");
        for (what, query) in [("the lock returns", granted), ("all nodes vote again", all_vote)] {
            within(RECOVERY, what, async || number(&self.history, &query).await > 0).await;
        }
    }

    async fn deeds(&self) -> Counts {
        count(&self.history, "SELECT what FROM counted").await
    }

    /// Returns the kinds of faults, spells and clients that have not occurred.
    async fn missing(&self) -> Vec<String> {
        let faults = FAULTS.map(|fault| format!("{fault:?}"));
        let spells = [Spell::BeforeTheLease, Spell::AfterTheStrike];
        let spells = spells.map(|spell| format!("with a spell: {spell:?}"));
        let tallies = [&self.faults, &self.rounds, &self.deeds().await];
        let all = faults.into_iter().chain(spells).chain(DEEDS.map(String::from));
        all.filter(|kind| !tallies.iter().any(|tally| tally.contains_key(kind)))
            .collect()
    }

    async fn check(&self) {
        let tally = async |query| count(&self.history, query).await;
        let endings = tally("SELECT coalesce(ending, 'left to expire') FROM leases").await;
        let failures = tally("SELECT reason FROM failures").await;
        let node_faults = tally("SELECT unnest(faults) FROM failures").await;
        let mut report = format!("{} clients\n", self.clients.started());
        for (name, counts) in [
            ("faults", &self.faults),
            ("notes on rounds", &self.rounds),
            ("what clients did", &self.deeds().await),
            ("leases, by their end", &endings),
            ("calls that failed", &failures),
            ("nodes that could not vote then", &node_faults),
        ] {
            table(&mut report, name, counts).unwrap();
        }
        println!("{report}");
        let overlaps = overlaps(&spans(&self.history).await);
        let stories = overlaps.iter().take(5);
        let stories = stories.map(|two| format!("{} ms: {}", two.first.start / 1_000_000, two.story(&[])));
        assert!(overlaps.is_empty(), "{}", Vec::from_iter(stories).join("\n"));
        tokens_in_order(&self.history, COMMON + AIMED).await;
    }
}
