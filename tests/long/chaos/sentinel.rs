//! Long-lived and short-lived clients on a Sentinel group, while masters and sentinels fail and the group is split. No leases overlap, and
//! tokens rise. Plain `SET NX PX` clients run beside them, and must overlap: otherwise the faults prove nothing.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use common::group::{Group, SENTINELS_TAKE};
use common::{ask, unique, within};
use futures_util::future::join_all;
use quorlock::testbed::Data;
use quorlock::{FencingToken, Redlock, RedlockBuilder};
use tokio::time::{sleep, timeout};

use super::{seconds, seed};

const TTL: Duration = Duration::from_secs(2);
/// How long a fault lasts after its fail-over: longer than the restart guard, so that the new master grants locks during it.
const LASTS: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Partition,
    FailOver,
    MasterKilled,
    MasterStopped,
    OneSentinelDead,
    TwoSentinelsDead,
}

const FAULTS: [Fault; 6] = [
    Fault::Partition,
    Fault::FailOver,
    Fault::MasterKilled,
    Fault::MasterStopped,
    Fault::OneSentinelDead,
    Fault::TwoSentinelsDead,
];

/// A time in which a client believed that it held the lock.
#[derive(Clone, Copy, Debug)]
struct Hold {
    from: Instant,
    until: Instant,
    token: Option<FencingToken>,
}

type History = RefCell<Vec<Hold>>;

fn builder(url: &str) -> RedlockBuilder {
    Redlock::builder().urls([url]).ttl(TTL).guard_window(TTL)
}

/// Mostly short, and sometimes longer than a fail-over.
fn work() -> Duration {
    Duration::from_millis(if fastrand::u8(..40) == 0 {
        4_000
    } else {
        fastrand::u64(5..60)
    })
}

async fn hold_once(redlock: &Redlock, history: &History) {
    if let Ok(lease) = redlock.lock("job").within(TTL).acquire().await {
        let from = Instant::now();
        let (mut until, end) = (from, from + work());
        // The client may rely on the whole time that the lease has left, unless it releases the lease.
        while lease.is_held() {
            until = Instant::now() + lease.remaining();
            if Instant::now() >= end {
                until = Instant::now();
                break;
            }
            sleep(Duration::from_millis(5)).await;
        }
        let (until, token) = (until.min(Instant::now()), lease.fencing_token());
        history.borrow_mut().push(Hold { from, until, token });
        let _ = lease.release().await;
    }
    sleep(Duration::from_millis(fastrand::u64(5..50))).await;
}

async fn long_lived(url: &str, history: &History) {
    let redlock = builder(url).connect().await.unwrap();
    loop {
        hold_once(&redlock, history).await;
    }
}

async fn short_lived(url: &str, history: &History) {
    loop {
        match builder(url).connect_timeout(TTL).connect().await {
            Ok(redlock) => hold_once(&redlock, history).await,
            Err(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Asks one sentinel for the master before each attempt, as common clients do.
async fn plain(group: &Group, sentinel: usize, history: &History) {
    const RELEASE: &[u8] =
        b"if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";
    let hold = async || {
        let url = group.0.nodes()[group.named_by(sentinel).await?].url();
        let (owner, ttl, sent) = (unique("owner"), TTL.as_millis().to_string(), Instant::now());
        let set: Option<String> = ask(
            &url,
            &[b"SET", b"plain", owner.as_bytes(), b"NX", b"PX", ttl.as_bytes()],
        )
        .await
        .ok()?;
        let from = set.map(|_| Instant::now())?;
        sleep(Duration::from_millis(50)).await;
        let until = Instant::now().min(sent + TTL);
        history.borrow_mut().push(Hold {
            from,
            until,
            token: None,
        });
        ask::<i64>(&url, &[b"EVAL", RELEASE, b"1", b"plain", owner.as_bytes()])
            .await
            .ok()
    };
    loop {
        let _ = timeout(TTL, hold()).await;
        sleep(Duration::from_millis(fastrand::u64(20..80))).await;
    }
}

async fn strike(group: &Group, fault: Fault, random: &mut fastrand::Rng) {
    let old = group.settled().await;
    let master = &group.0.nodes()[old];
    match fault {
        Fault::Partition => {
            group.partition(old, true).await;
            group.replaced(old).await;
            sleep(LASTS).await;
            group.partition(old, false).await;
        }
        Fault::FailOver => {
            group.fail_over(old).await;
        }
        Fault::MasterKilled => {
            master.kill().await.unwrap();
            group.replaced(old).await;
            master
                .restart(if random.bool() { Data::Keep } else { Data::Wipe })
                .await
                .unwrap();
        }
        Fault::MasterStopped => {
            master.stop().unwrap();
            group.replaced(old).await;
            sleep(LASTS.mul_f64(random.f64())).await;
            master.resume().unwrap();
        }
        Fault::OneSentinelDead | Fault::TwoSentinelsDead => {
            let count = if fault == Fault::OneSentinelDead { 1 } else { 2 };
            let dead = random.choose_multiple(group.0.sentinels(), count);
            for sentinel in &dead {
                sentinel.kill().await.unwrap();
            }
            sleep(LASTS).await;
            for sentinel in &dead {
                sentinel.restart(Data::Keep).await.unwrap();
            }
        }
    }
}

/// Sorts the holds by their beginning. Returns how many began before an earlier one had ended.
fn overlaps(holds: &mut [Hold]) -> usize {
    holds.sort_by_key(|hold| hold.from);
    let mut latest = None;
    let overlaps = |hold: &&Hold| {
        let overlaps = latest > Some(hold.from);
        latest = latest.max(Some(hold.until));
        overlaps
    };
    holds.iter().filter(overlaps).count()
}

pub(super) async fn trial() {
    let (goal, seed) = (Duration::from_secs(seconds().unwrap_or(0) as u64), seed());
    println!("{goal:?}, QUORLOCK_SEED={seed}");
    let group = Group::start(3).await;
    group.watch().await;
    let urls = [group.near_url(), group.url()];
    let [long, short, plains]: [History; 3] = Default::default();
    let mut struck = BTreeMap::new();
    let faults = async {
        let (began, mut random) = (Instant::now(), fastrand::Rng::with_seed(seed));
        while struck.is_empty() || began.elapsed() < goal {
            let mut faults = FAULTS;
            random.shuffle(&mut faults);
            for fault in faults {
                strike(&group, fault, &mut random).await;
                *struck.entry(fault).or_insert(0) += 1;
                let mended = Instant::now();
                let is_back =
                    |history: &History| history.borrow().last().is_some_and(|hold| hold.from > mended);
                within(SENTINELS_TAKE, "locks are back", async || {
                    is_back(&long) && is_back(&short)
                })
                .await;
            }
        }
    };
    tokio::select! {
        () = faults => {}
        _ = join_all(urls.iter().map(|url| long_lived(url, &long))) => unreachable!(),
        _ = join_all(urls.iter().map(|url| short_lived(url, &short))) => unreachable!(),
        _ = join_all([0, 1].map(|sentinel| plain(&group, sentinel, &plains))) => unreachable!(),
    }
    let (long, short, mut plains) = (long.take(), short.take(), plains.take());
    println!("faults: {struck:?}");
    println!(
        "leases of long-lived clients: {}, of short-lived ones: {}",
        long.len(),
        short.len()
    );
    let mut leases = [long, short].concat();
    let (ours, theirs) = (overlaps(&mut leases), overlaps(&mut plains));
    println!(
        "overlaps: {ours} of {}; with plain SET NX PX: {theirs} of {}",
        leases.len(),
        plains.len()
    );
    assert_eq!(ours, 0);
    assert!(
        leases.is_sorted_by(|earlier, later| earlier.token < later.token),
        "a token did not rise"
    );
    assert!(theirs > 0, "the faults were too mild");
}
