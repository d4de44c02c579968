//! Busy clients of the last release and of today starve each other in neither direction.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::Redlock;
use quorlock::testbed::Testbed;
use tokio::time::sleep;

use super::{Tool, both_ways, released_tool};
use crate::support::eventually;

/// On each side. While one client holds the lock and another starts again, the third still waits.
const CLIENTS: usize = 3;
const HOLD: Duration = Duration::from_millis(200);
/// What each side must get while the other side is busy.
const GRANTS: usize = 12;
/// The most grants in a row for one side. The order of arrival gives `CLIENTS`; the rest is for processes that start slowly.
const LONGEST_RUN: usize = 20;

/// Keeps two sides busy until each has had its grants, and fails if either is passed over for long. A side is a function that takes,
/// holds and releases the lock once. The second side joins when the first is already busy.
async fn assert_both_are_served(names: [&str; 2], first: impl AsyncFn(), second: impl AsyncFn()) {
    let order = RefCell::new(Vec::new());
    let is_over = || {
        let order = order.borrow();
        let contended = order.iter().skip_while(|side| **side == 0);
        (0..2).all(|side| contended.clone().filter(|served| **served == side).count() >= GRANTS)
    };
    let client = async |side: usize| {
        if side == 1 {
            eventually("the lock is busy", async || !order.borrow().is_empty()).await;
        }
        while !is_over() {
            match side {
                0 => first().await,
                _ => second().await,
            }
            let mut order = order.borrow_mut();
            order.push(side);
            let run = order.iter().rev().take_while(|served| **served == side).count();
            assert!(
                run <= LONGEST_RUN,
                "{} starves {}: {order:?}",
                names[side],
                names[1 - side]
            );
        }
    };
    join_all([0, 1].repeat(CLIENTS).into_iter().map(client)).await;
    println!("grants to {names:?}: {:?}", order.borrow());
}

async fn run_once(tool: &Tool, lock: &str) {
    let words = format!("run --wait forever {lock} -- sleep {}", HOLD.as_secs_f64());
    tool.ends(&words, 0).await;
}

/// Runs each tool on each side.
async fn assert_tools_are_served(first_lock: &str, second_lock: &str) {
    both_ways(3, async |one, other, _| {
        let first = async || run_once(one, first_lock).await;
        let second = async || run_once(other, second_lock).await;
        assert_both_are_served([&one.path, &other.path], first, second).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn both_versions_get_a_lock() {
    assert_tools_are_served("job", "job").await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn both_versions_get_a_permit() {
    assert_tools_are_served("--permits 1 pool", "--permits 1 pool").await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn readers_and_writers_of_different_versions_take_turns() {
    assert_tools_are_served("--shared job", "job").await;
}

/// The tasks of one client hand the lock to each other, which the tool's processes cannot do.
#[tokio::test]
#[ignore = "make compat"]
async fn tasks_of_one_client_take_turns_with_a_release() {
    let testbed = Testbed::start(3).await.unwrap();
    let released = Tool::new(&released_tool(), &testbed.urls());
    let redlock = Redlock::connect(testbed.urls()).await.unwrap();
    let task = async || {
        let lease = redlock.lock("job").forever().acquire().await.unwrap();
        // Running a process slows this side down on a busy machine, as it does the other side.
        released.ends("show job", 0).await;
        sleep(HOLD).await;
        let _ = lease.release().await;
    };
    let process = async || run_once(&released, "job").await;
    assert_both_are_served(["today's library", &released.path], task, process).await;
}
