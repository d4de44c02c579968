//! Starts the short-lived clients, and thaws those that freeze.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::time::{Instant, sleep, timeout};

use crate::chaos::cold::client::{GUARD, Order, Role};
use crate::chaos::task::{Task, Workload};
use common::postgres::Database;
use common::{MOMENT, PATIENCE};

/// How many locks there are that no round aims at.
pub(super) const COMMON: i32 = 6;
/// Leases that are left behind block their lock for a TTL, so they are rare.
const ROLES: [Role; 8] = [
    Role::Holds,
    Role::Holds,
    Role::Dies,
    Role::Detaches,
    Role::ExtendsDetached,
    Role::ExtendsDetached,
    Role::ExtendsDetached,
    Role::ReleasesDetached,
];

pub(super) struct Clients {
    urls: RefCell<String>,
    database: String,
    is_window_stored: bool,
    started: Cell<u64>,
}

/// Two clients that are frozen over a strike.
pub(super) struct Frozen {
    idle: Child,
    holding: Child,
}

impl Clients {
    pub(super) fn new(urls: String, database: &Database, is_window_stored: bool) -> Clients {
        Clients {
            urls: RefCell::new(urls),
            database: database.address(),
            is_window_stored,
            started: Cell::new(0),
        }
    }

    /// Sets the list of the clients that start from now on.
    pub(super) fn give_list(&self, urls: String) {
        self.urls.replace(urls);
    }

    /// Returns the number of the latest client.
    pub(super) fn started(&self) -> u64 {
        self.started.get()
    }

    fn start(&self, role: Role, lock: i32) -> Child {
        self.started.set(self.started() + 1);
        let task = Task {
            number: self.started(),
            nodes: self.urls.borrow().clone(),
            database: self.database.clone(),
            guarded: true,
            workload: Workload::OneLock(Order {
                role,
                lock,
                is_window_stored: self.is_window_stored,
            }),
        };
        task.start()
    }

    /// Runs one client to its end.
    pub(super) async fn run(&self, role: Role, lock: i32) {
        finish(self.start(role, lock)).await;
    }

    /// The idle client will ask for `lock`, with what it knew before it froze.
    pub(super) fn freeze(&self, lock: i32) -> Frozen {
        Frozen {
            idle: self.start(Role::FreezesIdle, lock),
            holding: self.start(Role::FreezesHolding, fastrand::i32(0..COMMON)),
        }
    }

    /// Lets clients come and go until `work` is done, and until all have ended. Half of them are rivals for `lock`.
    pub(super) async fn compete_during(&self, lock: i32, frozen: Option<Frozen>, work: impl Future) {
        let is_over = Cell::new(false);
        let pause = |most: Duration| sleep(most.mul_f64(fastrand::f64()));
        let rivals = async {
            while !is_over.get() {
                self.run(Role::Holds, lock).await;
                pause(MOMENT).await;
            }
        };
        let others = async {
            while !is_over.get() {
                // A rival comes first: an extension would copy the lease to all nodes.
                pause(MOMENT).await;
                let role = fastrand::choice(ROLES).unwrap();
                self.run(role, fastrand::i32(0..COMMON)).await;
            }
        };
        let thaw = async |client, within| {
            pause(within).await;
            finish(client).await;
        };
        let thaws = async {
            if let Some(Frozen { idle, holding }) = frozen {
                tokio::join!(thaw(idle, GUARD / 2), thaw(holding, GUARD));
            }
        };
        let work = async {
            work.await;
            is_over.set(true);
        };
        tokio::join!(rivals, others, thaws, work);
    }
}

/// Waits for a client's end. It is thawed again and again, because it may freeze only now.
async fn finish(mut client: Child) {
    let (pid, give_up) = (client.id().unwrap(), Instant::now() + PATIENCE);
    loop {
        kill_process(Pid::from_raw(pid as i32).unwrap(), Signal::CONT).unwrap();
        if let Ok(status) = timeout(MOMENT, client.wait()).await {
            return assert!(status.unwrap().success(), "a client failed");
        }
        assert!(Instant::now() < give_up, "a client did not end");
    }
}
