//! Long-lived and short-lived clients on a Sentinel group or a cluster, while its masters are replaced. No leases overlap, and tokens
//! rise. Plain `SET NX PX` clients run beside them, and must overlap: otherwise the faults prove nothing.

pub(super) mod cluster;
pub(super) mod planned;
mod sentinel;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use common::group::SENTINELS_TAKE;
use common::{ask, unique, within};
use futures_util::future::join_all;
use quorlock::{FencingToken, Redlock, RedlockBuilder};
use tokio::time::{sleep, timeout};

use super::{seconds, seed};

const LOCK: &str = "job";
const TTL: Duration = Duration::from_secs(2);
/// How long a fault lasts after its fail-over: longer than the restart guard, so that the new master grants locks during it.
const LASTS: Duration = Duration::from_secs(5);

/// Servers, and their faults.
pub(super) trait Deployment {
    type Fault: Copy + Ord + std::fmt::Debug;

    const FAULTS: [Self::Fault; 8];
    /// The key of the plain clients, and how long they hold it.
    const PLAIN: (&str, Duration);

    async fn start() -> Self;
    /// Returns a URL with one seed, and one with all.
    fn urls(&self) -> [String; 2];
    /// Returns the URL of the server to which the first or the second plain client is led.
    async fn plain_master(&self, client: usize) -> Option<String>;
    /// Causes a fault, and mends it.
    async fn strike(&self, fault: Self::Fault, random: &mut fastrand::Rng);
}

/// A time in which a client believed that it held the lock.
#[derive(Clone, Copy, Debug)]
struct Hold {
    from: Instant,
    until: Instant,
    token: Option<FencingToken>,
}

type History = RefCell<Vec<Hold>>;

fn builder(url: &str, name: &str) -> RedlockBuilder {
    Redlock::builder()
        .urls([url])
        .for_resources([name])
        .ttl(TTL)
        .guard_window(TTL)
}

/// Mostly short, and sometimes longer than a fail-over.
fn work() -> Duration {
    Duration::from_millis(if fastrand::u8(..40) == 0 {
        4_000
    } else {
        fastrand::u64(5..60)
    })
}

async fn hold_once(redlock: &Redlock, name: &str, history: &History) {
    if let Ok(lease) = redlock.lock(name).within(TTL).acquire().await {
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

async fn long_lived(url: &str, name: &str, history: &History) {
    let redlock = builder(url, name).connect().await.unwrap();
    loop {
        hold_once(&redlock, name, history).await;
    }
}

async fn short_lived(url: &str, history: &History) {
    loop {
        match builder(url, LOCK).connect_timeout(TTL).connect().await {
            Ok(redlock) => hold_once(&redlock, LOCK, history).await,
            Err(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Asks for the master before each attempt, as common clients do.
async fn plain<D: Deployment>(deployment: &D, client: usize, history: &History) {
    const RELEASE: &[u8] =
        b"if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";
    let hold = async || {
        let (url, (key, work)) = (deployment.plain_master(client).await?, D::PLAIN);
        let (owner, ttl, sent) = (unique("owner"), TTL.as_millis().to_string(), Instant::now());
        let set: Option<String> = ask(
            &url,
            &[
                b"SET",
                key.as_bytes(),
                owner.as_bytes(),
                b"NX",
                b"PX",
                ttl.as_bytes(),
            ],
        )
        .await
        .ok()?;
        let from = set.map(|_| Instant::now())?;
        sleep(work).await;
        let until = Instant::now().min(sent + TTL);
        history.borrow_mut().push(Hold {
            from,
            until,
            token: None,
        });
        ask::<i64>(&url, &[b"EVAL", RELEASE, b"1", key.as_bytes(), owner.as_bytes()])
            .await
            .ok()
    };
    loop {
        let _ = timeout(TTL, hold()).await;
        sleep(Duration::from_millis(fastrand::u64(20..80))).await;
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

pub(super) async fn trial<D: Deployment>() {
    let (goal, seed) = (Duration::from_secs(seconds().unwrap_or(0) as u64), seed());
    println!("{goal:?}, QUORLOCK_SEED={seed}");
    let deployment = D::start().await;
    let urls = deployment.urls();
    let [long, short, beside, plains]: [History; 4] = Default::default();
    // A second lock, whose grants move the same cell of the table of counters.
    let neighbour = common::cells::neighbour(LOCK, "neighbour");
    let mut struck = BTreeMap::new();
    let faults = async {
        let (began, mut random) = (Instant::now(), fastrand::Rng::with_seed(seed));
        sleep(LASTS).await;
        while struck.is_empty() || began.elapsed() < goal {
            let mut faults = D::FAULTS;
            random.shuffle(&mut faults);
            for fault in faults {
                deployment.strike(fault, &mut random).await;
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
        _ = join_all(urls.iter().map(|url| long_lived(url, LOCK, &long))) => unreachable!(),
        _ = join_all(urls.iter().map(|url| long_lived(url, &neighbour, &beside))) => unreachable!(),
        _ = join_all(urls.iter().map(|url| short_lived(url, &short))) => unreachable!(),
        _ = join_all([0, 1].map(|client| plain(&deployment, client, &plains))) => unreachable!(),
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
    let mut beside = beside.take();
    assert!(!beside.is_empty(), "no other name used the cell");
    assert_eq!(overlaps(&mut beside), 0);
    assert!(
        beside.is_sorted_by(|earlier, later| earlier.token < later.token),
        "a token of the neighbour did not rise"
    );
    assert!(theirs > 0, "the faults were too mild");
}
