//! Real processes get a lock or a permit in the order of their arrival.
//!
//! A process that is kept from running for 50 ms loses its turn, so these tests need a quiet machine.

use std::time::Duration;

use quorlock::testbed::Testbed;
use rustix::process::Signal;
use tokio::time::sleep;

use crate::support::{Running, finish, with};

const WAITERS: usize = 32;

/// `kind` has the options of the request, of which `holders` can be granted at once.
async fn assert_order(kind: &[&str], holders: usize, has_dead_node: bool, has_losses: bool) {
    let testbed = Testbed::start(5).await.unwrap();
    let urls = &testbed.urls();
    assert!(finish(with(urls, &["init", "--yes"])).await.status.success());
    let start = |wait: &str| {
        let arguments = [&["--json", "run", "--wait", wait], kind, &["job", "--", "cat"]];
        Running::start(with(urls, &arguments.concat()))
    };
    let mut held = Vec::new();
    for _ in 0..holders {
        let mut holder = start("forever");
        holder.event("started").await;
        held.push(holder);
    }
    if has_dead_node {
        testbed.nodes()[0].kill().await.unwrap();
    }
    let (mut staying, mut leaving, mut killed) = (Vec::new(), Vec::new(), Vec::new());
    for number in 0..WAITERS {
        let gives_up = has_losses && number % 4 == 1;
        let wait = if gives_up { "500ms" } else { "forever" };
        let mut waiter = start(wait);
        // A process arrives with its first attempt, not with its start.
        waiter.event("waiting").await;
        if gives_up {
            leaving.push(waiter);
        } else if has_losses && number % 4 == 0 {
            killed.push(waiter);
        } else {
            staying.push((number, waiter));
        }
        sleep(Duration::from_millis(50)).await;
    }
    for waiter in leaving {
        assert_eq!(waiter.end().await.0, Some(75));
    }
    for (waiter, signal) in killed
        .iter()
        .zip([Signal::KILL, Signal::STOP].into_iter().cycle())
    {
        waiter.signal(signal);
    }
    // Permits that are free together have no order among them. So free one or several, and let each process keep its grant: if a later
    // process takes one, the process whose turn it is never starts.
    let mut staying = staying.into_iter();
    let mut ended = Vec::new();
    for freed in (1..=holders).cycle() {
        for mut holder in held.drain(..freed.min(held.len())) {
            holder.close_input();
            ended.push(holder);
        }
        for (number, mut waiter) in staying.by_ref().take(freed) {
            print!("{number} ");
            waiter.event("started").await;
            held.push(waiter);
        }
        if held.is_empty() {
            break;
        }
    }
    for holder in ended {
        assert_eq!(holder.end().await.0, Some(0));
    }
    println!("in order: {kind:?}, a dead node: {has_dead_node}, losses: {has_losses}");
}

#[tokio::test]
#[ignore = "make trial NAME=fairness"]
async fn no_process_is_passed_by_a_later_one() {
    for (kind, holders) in [(&[][..], 1), (&["--permits", "3"], 3)] {
        for (has_dead_node, has_losses) in [(false, false), (true, false), (false, true), (true, true)] {
            assert_order(kind, holders, has_dead_node, has_losses).await;
        }
    }
}
