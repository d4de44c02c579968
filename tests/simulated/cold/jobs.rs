//! The main functions of client processes in the short-lived scenario.

use std::future::pending;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::future::join;
use quorlock::cli::RedlockExt;
use quorlock::{DetachedLease, Lease, Lost, Redlock, RedlockBuilder};
use tokio::time::sleep;

use super::ledger::Hold;
use super::process::{Host, ms};
use crate::node_model::table::name_in_cell_of;

/// The lock that clients compete for.
pub(super) const JOB: &str = "job";
/// A lock that has the same cell in the table of counters.
static NEIGHBOUR: LazyLock<String> = LazyLock::new(|| name_in_cell_of(JOB, "neighbour"));

#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    Release,
    Die,
    Detach,
}

/// How long a client waits for the lock, how long it holds it, and what it does then.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) wait: u64,
    pub(super) hold: u64,
    pub(super) ending: Ending,
}

/// Connects, takes the lock once, and exits.
pub(super) async fn once(host: Rc<Host>, builder: RedlockBuilder, turn: Turn) {
    if let Some(redlock) = connect(&host, builder).await {
        take_turn(&host, &redlock, turn).await;
        redlock.shutdown_within(Duration::MAX).await;
    }
}

/// Takes the lock again and again, until it is killed.
pub(super) async fn service(host: Rc<Host>, builder: RedlockBuilder, turn: Turn, pause: u64) {
    if let Some(redlock) = connect(&host, builder).await {
        loop {
            take_turn(&host, &redlock, turn).await;
            sleep(ms(pause)).await;
        }
    }
}

/// Stays connected, and takes no lock.
pub(super) async fn idle(host: Rc<Host>, builder: RedlockBuilder) {
    if let Some(_redlock) = connect(&host, builder).await {
        pending().await
    }
}

/// Probes the nodes and lists their locks, as `quorlock doctor` does.
pub(super) async fn observe(host: Rc<Host>, builder: RedlockBuilder) {
    if let Some(redlock) = connect(&host, builder.observe()).await {
        redlock.check_writes().await;
        let mut locks = redlock.locks("*");
        while locks.next().await.is_some() {}
        host.note("observed", "");
    }
}

/// Extends or releases a lease that another process has detached.
pub(super) async fn go_on(
    host: Rc<Host>,
    builder: RedlockBuilder,
    (grant, handle): (usize, DetachedLease),
    ending: Ending,
) {
    let Some(redlock) = connect(&host, builder).await else {
        return;
    };
    if matches!(ending, Ending::Release) {
        give_up(&host, grant);
        let _ = redlock.release_detached(&handle).await.unwrap();
        host.note("detached lease released", "");
    } else if let Ok(lease) = redlock.attach(&handle).await {
        host.note("detached lease extended", "");
        hold(&host, lease, Some(grant), 0, ending).await;
    }
    redlock.shutdown_within(Duration::MAX).await;
}

/// Acquires a lock that no other client uses. With `must`, a failure is a violation: the restart guard should be over by then.
pub(super) async fn probe(host: Rc<Host>, builder: RedlockBuilder, must: bool) {
    let resource = format!("probe {}", host.number);
    let outcome = async {
        let redlock = builder.connect().await.map_err(|error| error.to_string())?;
        let lease = redlock.lock(resource).try_acquire().await;
        let lease = lease.map_err(|error| format!("{error}: {:?}", redlock.nodes()))?;
        let _ = lease.release().await;
        Ok::<(), String>(())
    };
    match (outcome.await, must) {
        (Ok(()), true) => host.note("locks have returned", ""),
        (Err(error), true) => {
            let violation = format!(
                "no lock at {}, a guard time after the last fault: {error}",
                host.now()
            );
            host.ledger.borrow_mut().violations.push(violation);
        }
        (_, false) => {}
    }
}

async fn connect(host: &Host, builder: RedlockBuilder) -> Option<Redlock> {
    let connected = builder.connect().await;
    connected
        .inspect_err(|error| host.note("not connected", error))
        .ok()
}

/// Every other client also locks the neighbour, so that one batch moves the cell twice.
async fn take_turn(host: &Rc<Host>, redlock: &Redlock, turn: Turn) {
    if host.number.is_multiple_of(2) {
        join(lock_neighbour(host, redlock), lock_job(host, redlock, turn)).await;
    } else {
        lock_job(host, redlock, turn).await;
    }
}

async fn lock_neighbour(host: &Host, redlock: &Redlock) {
    if let Ok(lease) = redlock.lock(NEIGHBOUR.as_str()).try_acquire().await {
        host.note("neighbour in the cell granted", "");
        let _ = lease.release().await;
    }
}

async fn lock_job(host: &Rc<Host>, redlock: &Redlock, turn: Turn) {
    let acquired = match turn.wait {
        0 => redlock.lock(JOB).try_acquire().await,
        wait => redlock.lock(JOB).within(ms(wait)).acquire().await,
    };
    match acquired {
        Ok(lease) => hold(host, lease, None, turn.hold, turn.ending).await,
        Err(error) => host.note("refused", error),
    }
}

/// Holds a lease for `time`, and ends it. For `grant`, see [`work_under`].
async fn hold(host: &Rc<Host>, lease: Lease, grant: Option<usize>, time: u64, ending: Ending) {
    let (grant, lost) = work_under(host, &lease, grant, sleep(ms(time))).await;
    match ending {
        _ if lost.is_some() => host.note("lost", ""),
        Ending::Release => {
            give_up(host, grant);
            let _ = lease.release().await;
            host.note("released", "");
        }
        Ending::Die => {
            host.note("died with a lease", "");
            host.exit().await
        }
        Ending::Detach => {
            host.note("detached", "");
            let detached = lease.try_detach().unwrap().map(|handle| (grant, handle));
            host.ledger.borrow_mut().detached.extend(detached);
        }
    }
}

/// Records a hold that lasts until `work` ends or the lease is lost. For an attached lease, `grant` is the index of the hold that first
/// acquired it. Returns that index, and the loss.
pub(super) async fn work_under(
    host: &Host,
    lease: &Lease,
    grant: Option<usize>,
    work: impl Future<Output = ()>,
) -> (usize, Option<Lost>) {
    let (token, deadline) = (
        lease.fencing_token().unwrap().get(),
        host.time_of(lease.deadline()),
    );
    let index = host.ledger.borrow().holds.len();
    if grant.is_none() {
        host.note("granted", token);
    }
    let grant = grant.unwrap_or(index);
    host.ledger.borrow_mut().holds.push(Hold {
        client: host.number,
        token,
        grant,
        asked: deadline.saturating_sub(lease.ttl().as_millis() as u64),
        from: host.now(),
        to: deadline,
    });
    let _held = Held {
        host,
        index,
        lease: lease.handle(),
    };
    tokio::select! {
        biased;
        lost = lease.lost() => (grant, Some(lost)),
        () = work => (grant, None),
    }
}

/// Ends all holds of a grant, before it is released.
pub(super) fn give_up(host: &Host, grant: usize) {
    for hold in host
        .ledger
        .borrow_mut()
        .holds
        .iter_mut()
        .filter(|hold| hold.grant == grant)
    {
        hold.to = hold.to.min(host.now());
    }
}

/// Records the end of a hold when dropped, even if the process is killed. A lease that is still valid counts as held until its
/// deadline, because the protected work may outlive the process.
struct Held<'a> {
    host: &'a Host,
    index: usize,
    lease: quorlock::LeaseHandle,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        let deadline = self.host.time_of(self.lease.deadline());
        let end = if self.lease.is_held() {
            deadline
        } else {
            deadline.min(self.host.now())
        };
        self.host.ledger.borrow_mut().holds[self.index].to = end;
    }
}
