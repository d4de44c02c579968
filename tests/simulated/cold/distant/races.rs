//! Simultaneous single attempts on a free lock. The winner holds the lock until all have their answers.
//!
//! No node fails or returns during a race. Otherwise a contender might be unable to tell a winner from a split vote.

use std::rc::Rc;

use quorlock::{AcquireError, Redlock};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::{Client, Outcome, keep};
use super::rule::longest_overrun;
use super::run::Run;
use crate::cold::process::{Host, ms};

const RACES: usize = 5;
const PERMITS: usize = 2;
/// A split vote must be resolved if the request timeout covers this many of the slowest replies.
const ROUND_TRIPS_TO_DECIDE: u64 = 8;
const MOST_TIMEOUTS_TO_ANSWER: u64 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Prize {
    Lock,
    Permit,
    SeveralLocks,
}

type Answer = Result<(), AcquireError>;

pub(super) fn races(run: &mut Run) {
    let count = run.world.rng.usize(2..=4);
    let clients = run.connect(count);
    run.draw_faults();
    for _ in 0..RACES {
        race(run, &clients);
        run.check_holds();
        run.pause(run.layout.timeout());
    }
}

fn race(run: &mut Run, clients: &[Client]) {
    let (name, is_over) = (run.fresh_name(), CancellationToken::new());
    let prize = match run.world.rng.u8(..6) {
        0 => Prize::Permit,
        1 => Prize::SeveralLocks,
        2..=4 if run.layout.partitions.is_some() => Prize::SeveralLocks,
        _ => Prize::Lock,
    };
    let first = run.world.rng.usize(..clients.len());
    let contenders = [2, 2, 3, 4, 5, 6][run.world.rng.usize(..6)];
    let hosts = if run.world.one_in(4) { 1 } else { clients.len() };
    run.world
        .note("race", format_args!("{contenders} for {prize:?} {name:?}"));
    match prize {
        Prize::Lock if hosts == 1 => run.world.note("race within a client", ""),
        Prize::Lock => {}
        Prize::Permit => run.world.note("race for permits", ""),
        Prize::SeveralLocks => run.world.note("race for several locks", ""),
    }
    // Within this time, the order in which the requests reach the nodes is open.
    let spread = [0, 2, run.layout.round_trip / 2][run.world.rng.usize(..3)];
    let (mut answers, mut tasks) = (Vec::new(), Vec::new());
    for contender in 0..contenders {
        let names = run.layout.resources(&name, contender);
        let (is_over, answer) = (is_over.clone(), Outcome::default());
        let delay = run.world.rng.u64(..=spread);
        answers.push(answer.clone());
        let client = &clients[(first + contender % hosts) % clients.len()];
        tasks.push(client.spawn(async move |host, redlock| {
            sleep(ms(delay)).await;
            let outcome = contend(&host, &redlock, prize, &names, &answer, &is_over).await;
            if let Err(error) = outcome {
                host.note("race lost", &error);
                answer.set(Err(error)).unwrap();
            }
        }));
    }
    let limit = longest_overrun(run, true).min(MOST_TIMEOUTS_TO_ANSWER * run.layout.timeout());
    run.finish("a single attempt", spread + limit, &answers);
    is_over.cancel();
    run.finish("a release", limit, &tasks);
    judge(
        run,
        prize,
        &Vec::from_iter(answers.iter().filter_map(|it| it.get())),
    );
}

/// Makes one attempt. If that wins, sets `answer`, and holds the prize until the race is over. A lock or a permit has the first name.
async fn contend(
    host: &Rc<Host>,
    redlock: &Redlock,
    prize: Prize,
    names: &[String],
    answer: &Outcome<Answer>,
    is_over: &CancellationToken,
) -> Answer {
    let name = &names[0];
    let win = async {
        host.note("race won", "");
        answer.set(Ok(())).unwrap();
        is_over.cancelled().await;
    };
    match prize {
        Prize::Lock => drop(keep(host, redlock.lock(name).try_acquire().await?, win).await),
        Prize::Permit => {
            let _permit = redlock.semaphore(name, PERMITS).try_acquire().await?;
            win.await;
        }
        Prize::SeveralLocks => {
            let _leases = redlock.lock_all(names).try_acquire().await?;
            win.await;
        }
    }
    Ok(())
}

fn judge(run: &Run, prize: Prize, answers: &[&Answer]) {
    let winners = answers.iter().filter(|it| it.is_ok()).count();
    if winners > if prize == Prize::Permit { PERMITS } else { 1 } {
        run.violation("too many winners", format_args!("{winners} for {prize:?}"));
    }
    let may_stay_split = run.layout.timeout() < ROUND_TRIPS_TO_DECIDE * run.slowest_reply;
    for error in answers.iter().filter_map(|it| it.as_ref().err()) {
        let what = match error.kind() {
            "held" if winners > 0 => continue,
            "undecided" if may_stay_split && error.is_retryable() => {
                run.world.note("race undecided", error);
                continue;
            }
            "held" => "held, but nobody has won",
            "undecided" => "undecided, although there was time",
            "no_quorum" => "no quorum, although a quorum answers",
            _ => "an attempt has failed",
        };
        run.violation(&format!("{what} ({prize:?})"), error);
    }
}
