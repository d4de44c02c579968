//! A waiter with a head start counts as having arrived earlier (W11).

use std::cell::RefCell;
use std::rc::Rc;

use tokio::time::sleep;

use super::room::{CLEARLY_LATER, DEFAULT_TTL, Kind, NAME, Room, Waiter};
use super::run;
use crate::cold::process::ms;

#[test]
fn urgent_waiter_goes_before_a_hundred() {
    run((1, 3), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::of(seed), DEFAULT_TTL);
        room.latencies.clear();
        let others = room.add_waiters(&[Waiter::Once; 100], 1);
        let urgent = room.add_waiters(&[Waiter::Urgent(30_000)], 1)[0];
        assert!(room.grants().is_empty(), "the holder keeps the lock");
        room.release();
        room.serve(&others);
        let grants = room.grants();
        let before = grants.iter().take_while(|grant| grant.client != urgent);
        // Readers are woken together.
        assert!(before.clone().all(|grant| grant.is_reader), "{grants:?}");
        assert!(before.count() < others.len());
    });
}

#[test]
fn head_start_passes_only_younger_waiters() {
    run((2, 6), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::of(seed % 2), DEFAULT_TTL);
        let mut waiters = [Waiter::Once; 7];
        waiters[6] = Waiter::Urgent(7 * CLEARLY_LATER);
        let mut clients = room.add_waiters(&waiters, 2 * CLEARLY_LATER);
        clients[3..].rotate_right(1);
        room.release();
        room.serve(&clients);
        assert_eq!(
            Vec::from_iter(room.grants().iter().map(|grant| grant.client)),
            clients
        );
    });
}

#[test]
fn urgent_task_goes_before_parked_task_of_its_client() {
    run((3, 12), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::Lock, DEFAULT_TTL);
        let served = Rc::new(RefCell::new(Vec::new()));
        let (order, arrival) = (served.clone(), room.world.now + 1_000);
        room.start(async move |host, redlock| {
            // This opens the inbox, without which no request is parked.
            assert!(redlock.lock(NAME).within(ms(100)).acquire().await.is_err());
            let task = async |name: &'static str, after: u64, head_start: u64| {
                sleep(ms(arrival + after - host.now())).await;
                host.note("arrived", name);
                let lease = redlock.lock(NAME).head_start(ms(head_start)).await.unwrap();
                host.note("granted", name);
                order.borrow_mut().push(name);
                let _ = lease.release().await;
            };
            tokio::join!(task("usual", 0, 0), task("urgent", 40, 30_000));
        });
        room.world.pass(arrival + 100 - room.world.now);
        room.release();
        room.world.pass(500);
        assert_eq!(*served.borrow(), ["urgent", "usual"]);
    });
}

#[test]
fn holder_keeps_entry_of_task_with_equal_arrival() {
    run((2, 6), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::Permits, DEFAULT_TTL);
        let leases = Rc::new(RefCell::new(0));
        let held = leases.clone();
        room.start(async move |host, redlock| {
            host.note("arrived", "two tasks");
            let task = async || {
                let _lease = redlock.semaphore(NAME, 3).head_start(ms(30_000)).await.unwrap();
                *held.borrow_mut() += 1;
                std::future::pending::<()>().await;
            };
            tokio::join!(task(), task());
        });
        for granted in 1..=2 {
            room.world.pass(150);
            room.release();
            room.world.pass(50);
            assert_eq!(*leases.borrow(), granted);
        }
    });
}
