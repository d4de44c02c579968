//! From every state of an interrupted membership change, some operator command makes locks available again. No such command
//! loses a completion mark that a node still stores (N15).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use quorlock::change::{AgreedView, ChangeError, Proposer, WayOut};
use tokio::time::{Instant, sleep};

use super::{NEW, Network, OLD, TTL, addresses, builder, carry_out};
use crate::node_model::change;
use crate::scripted::runs::{one_in, reseed};

const STEPS: [WayOut; 5] = [
    WayOut::Undo,
    WayOut::Finish,
    WayOut::ForcedUndo,
    WayOut::ForcedFinish,
    WayOut::ForcedChange,
];

/// A fault, and the number of nodes at the start of a node list that it hits.
#[derive(Clone, Copy, Debug)]
enum Fate {
    Intact,
    /// They restart from a snapshot: with their marks, as new incarnations.
    Restarted(usize),
    Emptied(usize),
    Gone(usize),
}

impl Network {
    fn mark(&self, server: usize) {
        let set = ["SET", "quorlock:job#done", "86400000:86400000"];
        self.servers[server].with_keyspace(|keyspace| keyspace.execute(&set));
    }

    fn has_mark(&self, server: usize) -> bool {
        self.servers[server].with_keyspace(|keyspace| !change::marks(keyspace).is_empty())
    }

    fn answering(&self) -> Vec<usize> {
        let gone = self.faults.cut_off.lock().unwrap();
        (0..6).filter(|server| !gone.contains(server)).collect()
    }

    fn suffer(&self, list: &[usize], fate: Fate) {
        match fate {
            Fate::Intact => {}
            Fate::Gone(count) => self.faults.cut_off.lock().unwrap().extend(&list[..count]),
            Fate::Restarted(count) | Fate::Emptied(count) => {
                for &server in &list[..count] {
                    let keeps_mark = self.has_mark(server) && matches!(fate, Fate::Restarted(_));
                    self.servers[server].begin_anew();
                    if keeps_mark {
                        self.mark(server);
                    }
                }
            }
        }
    }

    fn proposer_of(&self, list: &[usize]) -> Proposer {
        builder()
            .custom_proposer(addresses(list), Arc::new(self.nodes()))
            .unwrap()
    }

    async fn take(&self, step: WayOut) -> Result<Arc<AgreedView>, ChangeError> {
        let mut proposer = self
            .proposer()
            .force(!matches!(step, WayOut::Undo | WayOut::Finish));
        match step {
            WayOut::Undo | WayOut::ForcedUndo => proposer.undo().await,
            WayOut::Finish | WayOut::ForcedFinish => proposer.finish().await,
            // The last node alone, so that marks have to move.
            _ => carry_out(proposer, &[self.answering().pop().unwrap()]).await,
        }
    }

    /// Returns whether a new client with the view's list gets a lock.
    async fn gives_locks(&self, view: &AgreedView) -> bool {
        let nodes = self.nodes();
        let members = nodes.iter().filter(|node| view.members().contains(node.name()));
        let client = builder().custom_set(members.cloned().collect(), Arc::new(nodes.clone()));
        client.unwrap().lock("r").within(TTL).acquire().await.is_ok()
    }
}

/// Returns a set whose change to `target` was killed after so many requests. `None` if the change needs no more.
async fn killed(is_pinned: bool, target: &[usize], requests: i64) -> Option<Network> {
    let network = Network::new();
    OLD.iter().for_each(|server| network.mark(*server));
    if is_pinned {
        carry_out(network.proposer().pin(true), &OLD).await.unwrap();
    }
    let dying = network.without(&[]);
    dying.faults.requests_left.store(requests, SeqCst);
    let _ = dying.change(target).await;
    (dying.faults.requests_left.load(SeqCst) < 0).then_some(network)
}

/// Returns a number of requests for each stage of a change: a view is proposed to some members or to all, or is installed in part.
async fn stages(is_pinned: bool, target: &[usize]) -> Vec<i64> {
    let (mut seen, mut stages) = (BTreeSet::new(), Vec::new());
    for requests in 0.. {
        reseed(0);
        let Some(network) = killed(is_pinned, target, requests).await else {
            break;
        };
        let stage = |server: usize| {
            network.servers[server].with_keyspace(|keyspace| {
                let has_accepted = change::record(keyspace)
                    .1
                    .split('\n')
                    .nth(2)
                    .is_some_and(|line| !line.is_empty());
                (change::view(keyspace).map(|view| view.version()), has_accepted)
            })
        };
        let kinds = |list: &[usize]| BTreeSet::from_iter(list.iter().map(|server| stage(*server)));
        if seen.insert((kinds(&OLD), kinds(target))) {
            stages.push(requests);
        }
    }
    stages
}

/// Runs an arbitrary recovery command first. The command that the survey recommends afterwards must succeed.
async fn check(network: Network, first: WayOut, case: &str) {
    let had_mark = network
        .answering()
        .into_iter()
        .any(|server| network.has_mark(server));
    let latest = |network: &Network| network.views().iter().map(|view| view.version()).max();
    let before = latest(&network);
    let _ = network.take(first).await;
    if let Some(step) = network.proposer().survey().await.way_out() {
        let taken = network.take(step).await;
        assert!(taken.is_ok(), "{case}, then {step:?}: {taken:?}");
    }
    let survey = network.proposer().survey().await;
    assert_eq!(survey.way_out(), None, "{case}");
    assert!(network.gives_locks(survey.view()).await, "{case}");
    let keeps_mark = |server: usize| {
        survey.view().members().contains(&addresses(&[server])[0]) && network.has_mark(server)
    };
    let has_moved = latest(&network) > before;
    assert!(
        !(had_mark && has_moved) || network.answering().into_iter().any(keeps_mark),
        "{case}: the mark is lost"
    );
}

async fn check_all(is_pinned: bool, target: &[usize]) {
    use Fate::{Emptied, Gone, Intact, Restarted};
    let stages = stages(is_pinned, target).await;
    assert!(stages.len() >= 8, "{stages:?}");
    let joining = Vec::from_iter(target.iter().copied().filter(|server| !OLD.contains(server)));
    let mut is_chosen = one_in(43, 17);
    for requests in stages {
        for old in [Intact, Restarted(3), Emptied(2), Gone(2)] {
            for new in [Intact, Emptied(joining.len()), Gone(joining.len())] {
                for first in STEPS.into_iter().filter(|_| is_chosen()) {
                    reseed(0);
                    let network = killed(is_pinned, target, requests).await.unwrap();
                    network.suffer(&OLD, old);
                    network.suffer(&joining, new);
                    sleep(2 * TTL).await;
                    let case = format!("after {requests} requests, old {old:?}, new {new:?}, {first:?}");
                    check(network, first, &case).await;
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_has_a_way_out_of_each_state() {
    check_all(false, &NEW).await;
}

#[tokio::test(start_paused = true)]
async fn a_move_of_a_pinned_set_has_a_way_out_of_each_state() {
    check_all(true, &NEW).await;
}

#[tokio::test(start_paused = true)]
async fn a_replacement_has_a_way_out_of_each_state() {
    check_all(false, &[0, 1, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn force_copies_old_data_and_waits_for_leases() {
    for target in [None, Some([0, 1, 2]), Some([1, 2, 4])] {
        let network = Network::new();
        network.begin(&[3]).await.unwrap();
        network.suffer(&OLD, Fate::Emptied(2));
        sleep(2 * TTL).await;
        let token = network.nodes()[3].clock().unwrap() + 60_000_000;
        network.servers[3].set_counter("quorlock:r", token);
        network.mark(3);
        let (mut proposer, started) = (network.proposer().force(true), Instant::now());
        match target {
            None => proposer.undo().await.unwrap(),
            Some(target) => {
                let plan = proposer.plan(addresses(&target)).await.unwrap();
                proposer.begin(&plan).await.unwrap()
            }
        };
        assert!(started.elapsed() > TTL);
        assert!(
            target
                .unwrap_or(OLD)
                .iter()
                .all(|server| network.has_mark(*server))
        );
        let lease = network.follower().lock("r").acquire().await.unwrap();
        assert!(lease.fencing_token().unwrap().get() > token);
    }
}

#[tokio::test(start_paused = true)]
async fn finish_copies_marks_from_new_incarnation() {
    let network = Network::new();
    network.mark(0);
    network.begin(&NEW).await.unwrap();
    network.suffer(&OLD, Fate::Restarted(1));
    network.proposer().finish().await.unwrap();
    assert!(NEW.iter().all(|server| network.has_mark(*server)));
}

#[tokio::test(start_paused = true)]
async fn forced_change_stops_at_unreadable_marks() {
    let network = Network::new();
    network.cut_off(&[0, 1]);
    *network.faults.page_time.lock().unwrap() = 100 * TTL;
    let stopped = carry_out(network.proposer().force(true), &NEW).await;
    assert!(
        matches!(stopped, Err(ChangeError::MarksUnread { .. })),
        "{stopped:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn force_takes_nodes_that_have_left_another_set() {
    // The nodes 3 and 4 have each left a set of their own.
    let with_former_members = async || {
        let network = Network::new();
        for (left, last) in [(3, 0), (4, 1)] {
            carry_out(network.proposer_of(&[left]), &[last]).await.unwrap();
        }
        network
    };
    for list in [&[5][..], &NEW] {
        let network = with_former_members().await;
        let refused = carry_out(network.proposer_of(list), &NEW).await;
        match list.len() {
            1 => assert!(
                matches!(refused, Err(ChangeError::OtherSet { .. })),
                "{refused:?}"
            ),
            _ => assert_eq!(
                network.proposer_of(list).survey().await.way_out(),
                Some(WayOut::ForcedChange)
            ),
        }
        let view = carry_out(network.proposer_of(list).force(true), &NEW)
            .await
            .unwrap();
        network.cut_off(&[5]);
        assert!(view.members() == addresses(&NEW) && network.gives_locks(&view).await);
    }
}

#[tokio::test(start_paused = true)]
async fn force_is_unused_if_new_nodes_are_off_limits() {
    let network = Network::new();
    network.begin(&NEW).await.unwrap();
    network.suffer(&OLD, Fate::Emptied(2));
    let known = Arc::new(network.nodes()[..3].to_vec());
    let mut proposer = builder()
        .custom_proposer(addresses(&OLD), known)
        .unwrap()
        .force(true);
    assert!(proposer.undo().await.is_err());
    assert_eq!(proposer.survey().await.way_out(), Some(WayOut::AskAllNodes));
}
