//! Events of a local queue, and its outputs. The nodes' quorum is two.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Wake;

use super::head::TIME_TO_BE_POLLED;
use super::*;
use crate::lock::deadline::Deadline;
use crate::lock::waiting::Retry;
use crate::node::{OwnerToken, ParkedGrant};
use crate::options::Wait;

const TTL: Duration = Duration::from_secs(30);
const TURN: Duration = SHORTEST_TURN;

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

struct Task {
    position: Position,
    flag: Arc<WakeFlag>,
}

impl Task {
    fn waker(&self) -> Waker {
        self.flag.clone().into()
    }

    fn take_wake_up(&self) -> bool {
        self.flag.0.swap(false, Relaxed)
    }
}

/// Stands in for the driver.
struct Driver {
    queue: LocalQueue,
    now: Instant,
    sent: Vec<QueueChange>,
}

impl Driver {
    fn new() -> Driver {
        Driver::of(Kind::Exclusive)
    }

    fn of(kind: Kind) -> Driver {
        let id = Identity {
            client: ClientId::new(1),
            number: 1,
            kind,
            lease_ttl: TTL,
            request_timeout: TTL / 10,
        };
        Driver {
            queue: LocalQueue::new(id, InboxState::Counted),
            now: Instant::now(),
            sent: Vec::new(),
        }
    }

    /// Returns a queue whose head has been refused, with a second task behind it.
    fn behind_holder() -> (Driver, Task, Task) {
        let mut driver = Driver::new();
        let first = driver.join(1, Duration::ZERO);
        assert_eq!(driver.poll(&first), Some(1));
        driver.refuse(&first);
        let second = driver.join(2, Duration::ZERO);
        assert_eq!((driver.poll(&first), driver.poll(&second)), (None, None));
        (driver, first, second)
    }

    /// Refuses the task's attempt because of a holder. No further attempt is due before the TTL is over.
    fn refuse(&mut self, task: &Task) {
        let refusal = RefusedAttempt {
            cause: Cause::Holder,
            holder: None,
            expires_in: Some(TTL),
            ahead: Some(0),
            is_stored: true,
            is_last: true,
            quorum: 2,
            round_trip: Duration::ZERO,
            must_reserve: false,
            is_behind_writer: false,
            has_too_many_readers: false,
        };
        let delays = Delays {
            backoff: TTL,
            next_backoff: TTL,
            longest: TTL,
        };
        self.event(|queue, now| queue.refused(task.position, &refusal, delays, now));
    }

    /// Returns the number of a new holder of this permit.
    fn grant(&mut self, permit: u16) -> u64 {
        let winner = Winner {
            owner: OwnerToken::random().with_permit(permit),
            entry: None,
            location: None,
            round_trip: Duration::ZERO,
        };
        self.event(|queue, now| queue.granted(winner, now))
    }

    fn release(&mut self, holder: u64) {
        self.event(|queue, now| queue.releasing(holder, false, now));
        self.event(|queue, now| queue.released(holder, now));
    }

    fn event<R>(&mut self, event: impl FnOnce(&mut LocalQueue, Instant) -> R) -> R {
        let result = event(&mut self.queue, self.now);
        let (wakers, messages) = self.queue.take_output(self.now);
        wakers.into_iter().for_each(Waker::wake);
        for message in messages {
            if let Message::ChangeQueue(change) = message {
                self.sent.push(change);
            }
        }
        result
    }

    /// Lets time pass, and handles each timeout that the queue asks for.
    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(at) = self.queue.next_timeout(self.now).filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.event(LocalQueue::handle_timeout);
        }
        self.now = end;
    }

    fn join(&mut self, arrival: u64, head_start: Duration) -> Task {
        let deadline = Deadline::new(self.now, Wait::Forever, TTL, TTL);
        let retry = Retry::new(deadline, Default::default(), TTL, head_start);
        Task {
            position: self.event(|queue, now| queue.join(Caller::new(&retry, arrival), now)),
            flag: Arc::default(),
        }
    }

    fn plan(&mut self, task: &Task) -> Option<QueueChange> {
        let plan = self.event(|queue, now| queue.poll(task.position, &task.waker(), false, now));
        plan?.queue
    }

    /// Returns the arrival in the entry of the task's attempt, if the task may make one.
    fn poll(&mut self, task: &Task) -> Option<u64> {
        match self.plan(task)? {
            QueueChange::Wait { entry, .. } => Some(entry.arrival),
            other => panic!("no attempt: {other:?}"),
        }
    }

    fn wake_up(&mut self, node: usize, wake_up: WakeUp) {
        self.event(|queue, now| queue.woken(node, wake_up, now));
    }

    fn begin_turn(&mut self) {
        for node in 0..2 {
            self.wake_up(node, WakeUp::Turn { permit: 0 });
        }
    }

    fn leave(&mut self, task: &Task) {
        self.event(|queue, now| queue.leave(task.position, false, now));
    }

    fn entry(&self, task: &Task) -> Entry {
        self.queue.entry_for(task.position.arrival)
    }
}

#[test]
fn a_quorum_of_wake_ups_gives_the_head_its_turn() {
    let (mut driver, first, second) = Driver::behind_holder();
    driver.wake_up(0, WakeUp::Turn { permit: 0 });
    assert!(!first.take_wake_up());
    driver.wake_up(1, WakeUp::Turn { permit: 0 });
    assert!(first.take_wake_up() && !second.take_wake_up());
    assert_eq!(driver.poll(&second), None);
    let plan = driver.plan(&first);
    assert!(
        matches!(
            plan,
            Some(QueueChange::Wait {
                may_bypass: true,
                parks_for: None,
                ..
            })
        ),
        "{plan:?}"
    );
    assert_eq!(driver.sent, []);
}

#[test]
fn the_releasing_client_checks_once_for_a_missed_turn() {
    let mut driver = Driver::new();
    driver.event(|queue, now| queue.found_waiters(Some(TURN), now));
    driver.pass(TURN);
    assert_eq!(driver.sent, []);
    driver.pass(TTL);
    assert_eq!(driver.sent, [QueueChange::Check]);
}

#[test]
fn the_next_task_does_not_inherit_a_missed_turn() {
    let (mut driver, first, second) = Driver::behind_holder();
    driver.begin_turn();
    driver.leave(&first);
    let plan = driver.plan(&second);
    assert!(
        matches!(
            plan,
            Some(QueueChange::Wait {
                may_bypass: false,
                ..
            })
        ),
        "{plan:?}"
    );
}

#[test]
fn a_head_that_is_not_polled_is_skipped_after_two_turns() {
    let (mut driver, _first, second) = Driver::behind_holder();
    driver.begin_turn();
    driver.pass(2 * TURN - TICK);
    assert!(!second.take_wake_up());
    driver.pass(TICK);
    assert!(second.take_wake_up());
    assert_eq!(driver.poll(&second), None);
    driver.pass(TIME_TO_BE_POLLED);
    assert!(second.take_wake_up());
    assert_eq!(driver.poll(&second), Some(2));
}

#[test]
fn a_task_with_a_head_start_asks_at_once_and_replaces_the_entry() {
    let (mut driver, first, _second) = Driver::behind_holder();
    let urgent = driver.join(0, Duration::from_secs(1));
    assert_eq!((driver.poll(&first), driver.poll(&urgent)), (None, Some(0)));
    assert_eq!(driver.sent, [QueueChange::Update(driver.entry(&urgent))]);
}

#[test]
fn tasks_whose_time_is_up_make_one_final_attempt_at_a_time() {
    let (mut driver, first, second) = Driver::behind_holder();
    let may_ask = |driver: &mut Driver, task: &Task| {
        driver.event(|queue, _| queue.poll_final_attempt(task.position, &task.waker()))
    };
    let were_heads = [&second, &first].map(|task| driver.event(|queue, _| queue.time_out(task.position)));
    assert_eq!(were_heads, [false, true]);
    assert!(may_ask(&mut driver, &first) && !may_ask(&mut driver, &second));
    driver.leave(&first);
    assert!(second.take_wake_up() && may_ask(&mut driver, &second));
}

#[test]
fn a_parked_head_is_woken_for_its_grant_and_loses_its_claim_if_it_is_not_polled() {
    let (mut driver, first, _second) = Driver::behind_holder();
    let entry = driver.entry(&first);
    let after = Duration::ZERO;
    driver.wake_up(0, WakeUp::Backup { after });
    assert!(first.take_wake_up());
    let plan = driver.plan(&first);
    assert!(
        matches!(
            plan,
            Some(QueueChange::Wait {
                parks_for: Some(_),
                ..
            })
        ),
        "{plan:?}"
    );
    assert!(driver.event(|queue, _| queue.begin_parking(Some(entry))));
    assert!(
        driver
            .event(|queue, _| queue.poll_parked(&first.waker()))
            .is_empty()
    );

    let (nonce, counter) = (7, None);
    driver.wake_up(0, WakeUp::Grant(ParkedGrant { nonce, counter }));
    assert!(first.take_wake_up());
    driver.pass(2 * TURN - TICK);
    assert!(driver.queue.parking.has_claim);
    driver.pass(TICK);
    assert!(!driver.queue.parking.has_claim);
    assert_eq!(driver.sent, [QueueChange::Leave(entry)]);
}

#[test]
fn only_the_last_task_removes_the_entry() {
    let (mut driver, first, second) = Driver::behind_holder();
    let entry = driver.entry(&second);
    driver.leave(&first);
    driver.pass(Duration::ZERO);
    assert_eq!(take(&mut driver.sent), [QueueChange::Update(entry)]);
    driver.leave(&second);
    assert_eq!(driver.sent, [QueueChange::Leave(entry)]);
    assert!(driver.queue.is_unused());
    assert_eq!(driver.queue.next_timeout(driver.now), None);
}

#[test]
fn the_head_asks_again_for_a_permit_that_a_cancelled_follower_has_left() {
    let mut driver = Driver::of(Kind::Permit(4));
    let holder = driver.grant(2);
    let (head, follower) = (driver.join(1, Duration::ZERO), driver.join(2, Duration::ZERO));
    assert_eq!((driver.poll(&head), driver.poll(&follower)), (Some(1), None));
    driver.release(holder);
    assert!(follower.take_wake_up());
    driver.leave(&follower);
    // The nodes have executed this attempt before the release.
    driver.refuse(&head);
    assert_eq!(driver.poll(&head), Some(1));
}

#[test]
fn the_first_guess_is_a_released_permit_but_not_one_whose_key_stays() {
    const RANDOM: u16 = 1;
    let mut driver = Driver::of(Kind::Permit(4));
    let (kept, released) = (driver.grant(2), driver.grant(3));
    let guess = |driver: &mut Driver| driver.event(|queue, now| queue.begin_search(None, false, RANDOM, now));
    // A minimum hold or a detached lease ends without a deletion.
    driver.event(|queue, now| queue.released(kept, now));
    assert_eq!(guess(&mut driver), RANDOM);
    driver.release(released);
    assert_eq!(guess(&mut driver), 3);
}
