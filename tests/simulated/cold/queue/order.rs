//! Waiters are served in the order of their arrival.

use super::room::{CLEARLY_LATER, DEFAULT_TTL, Kind, Room, Waiter};
use super::run;

const WAITERS: usize = 12;

#[test]
fn waiters_are_served_in_order() {
    run((3, 6), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::of(seed), DEFAULT_TTL);
        let clients = room.add_waiters(&[Waiter::Once; WAITERS], CLEARLY_LATER);
        serve_in_order(&mut room, &clients);
    });
}

#[test]
fn waiters_keep_their_order_when_others_give_up() {
    const LONGEST_LIMIT: u64 = 800;
    run((3, 6), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::of(seed), DEFAULT_TTL);
        let rng = &mut room.world.rng;
        let mut waiters = [Waiter::Once; WAITERS];
        for pair in waiters[..WAITERS / 2].chunks_mut(2) {
            pair[0] = Waiter::TimesOut(rng.u64(20..=LONGEST_LIMIT));
            pair[1] = Waiter::Cancels(rng.u64(20..=LONGEST_LIMIT));
        }
        // The first in the queue always gives up.
        rng.shuffle(&mut waiters[1..]);
        let clients = room.add_waiters(&waiters, CLEARLY_LATER);
        // A last attempt may overtake, so all limits end while the lock is held.
        room.world.pass(LONGEST_LIMIT);
        let staying = clients
            .into_iter()
            .zip(waiters)
            .filter(|(_, it)| matches!(it, Waiter::Once));
        serve_in_order(&mut room, &Vec::from_iter(staying.map(|(client, _)| client)));
    });
}

fn serve_in_order(room: &mut Room, arrived: &[usize]) {
    room.release();
    room.serve(arrived);
    let mut grants = room.grants();
    // Readers with no writer between them are woken together.
    for readers in grants.chunk_by_mut(|a, b| a.is_reader && b.is_reader) {
        readers.sort_by_key(|grant| grant.client);
    }
    let served = Vec::from_iter(grants.iter().map(|grant| grant.client));
    assert_eq!(served, arrived, "{:?}", room.kind);
}
