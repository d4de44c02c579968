//! `make trial NAME=rolling-restarts`: replaces every pod of each deployment under load, with the default TTL and guard window.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorlock::testbed::{Data, Testbed};
use quorlock::{Redlock, ReleaseOutcome};
use tokio::time::sleep;

use super::manifests::{Namespace, terminate};
use super::{hooks, succeed};
use crate::support::{alive, eventually, finish, holder, with};

/// How many clients take locks in a loop, and how many leases of each kind are held throughout.
const CLIENTS: usize = 4;
const DOWNTIME: Duration = Duration::from_secs(2);
/// Longer than the time between two renewals.
const AFTERWARDS: Duration = Duration::from_secs(12);

#[derive(Default)]
struct Load {
    is_over: Cell<bool>,
    /// The longest time that any one client went without a grant.
    pause: Cell<Duration>,
    grants: Cell<usize>,
    unconfirmed: Cell<usize>,
    failed_extensions: Cell<usize>,
}

impl Load {
    async fn take_locks(&self, client: &Redlock) {
        let mut last = Instant::now();
        while !self.is_over.get() {
            let attempt = client.lock(common::unique("job")).try_acquire().await;
            self.pause.update(|pause| pause.max(last.elapsed()));
            if attempt.is_ok() {
                last = Instant::now();
                self.grants.update(|count| count + 1);
            }
            sleep(Duration::from_millis(50)).await;
            if let Ok(lease) = attempt
                && lease.release().await != ReleaseOutcome::Released
            {
                self.unconfirmed.update(|count| count + 1);
            }
        }
    }

    async fn extend(&self, urls: &[String], handles: &[String]) {
        for handle in handles.iter().cycle().take_while(|_| !self.is_over.get()) {
            if !extends(urls, handle).await {
                self.failed_extensions.update(|count| count + 1);
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn extends(urls: &[String], handle: &str) -> bool {
    finish(with(urls, &["extend", handle])).await.status.success()
}

async fn measure(deployment: &str, urls: &[String], restart: impl Future<Output = ()>) {
    let (mut clients, mut holders, mut handles) = (Vec::new(), Vec::new(), Vec::new());
    for number in 0..CLIENTS {
        clients.push(Redlock::connect(urls).await.unwrap());
        holders.push(holder(urls, &format!("renewed{number}")).await);
        handles.push(succeed(with(urls, &["acquire", &format!("detached{number}")])).await);
        // Puts the renewals out of step.
        sleep(Duration::from_millis(2_400)).await;
    }
    let (load, started) = (Load::default(), Instant::now());
    let restart = async {
        restart.await;
        let took = started.elapsed();
        sleep(AFTERWARDS).await;
        load.is_over.set(true);
        took
    };
    let locking = join_all(clients.iter().map(|client| load.take_locks(client)));
    let (took, ..) = tokio::join!(restart, locking, load.extend(urls, &handles));
    let (mut renewed, mut detached) = (0, 0);
    for (mut holder, handle) in holders.into_iter().zip(&handles) {
        holder.close_input();
        let (code, said) = holder.end().await;
        renewed += usize::from(code != Some(0) || said.contains("already gone"));
        detached += usize::from(!extends(urls, handle).await);
    }
    let pause = load.pause.get();
    println!(
        "{deployment}: restarted in {took:.0?}; longest pause {pause:.2?}; lost {renewed} of {CLIENTS} renewed and {detached} of {CLIENTS} \
         detached leases; {} grants, {} unconfirmed releases, {} failed calls of `extend`",
        load.grants.get(),
        load.unconfirmed.get(),
        load.failed_extensions.get()
    );
    assert_eq!((renewed, detached), (0, 0));
    assert!(pause < Duration::from_secs(2));
}

/// Begins with the masters, so that their successors must hand over, too.
async fn replace_pods(testbed: &Testbed) {
    for (pod, server) in testbed.nodes().iter().enumerate() {
        let mut hook = hooks::hook(testbed, pod);
        // As in an image without the tool.
        hook.env_remove("QUORLOCK_NODES");
        succeed(hook).await;
        let processes = || [server].into_iter().chain(testbed.sentinels().get(pod));
        for pid in processes().map(|process| process.pid().unwrap()) {
            terminate(pid);
            eventually("the process has ended", async || !alive(pid)).await;
        }
        sleep(DOWNTIME).await;
        for process in processes() {
            process.restart(Data::Keep).await.unwrap();
        }
        hooks::in_sync(testbed).await;
    }
}

#[tokio::test]
#[ignore = "make trial NAME=rolling-restarts"]
async fn masters() {
    let mut namespace = Namespace::start(&[]).await;
    measure("masters", &namespace.urls(), async {
        for pod in (0..namespace.ports.len()).rev() {
            namespace.stop_server(pod).await;
            sleep(DOWNTIME).await;
            namespace.start_server(pod);
            namespace.ready(pod).await;
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "make trial NAME=rolling-restarts"]
async fn cluster() {
    let cluster = hooks::cluster().await;
    measure("cluster", &cluster.urls(), replace_pods(&cluster)).await;
}

#[tokio::test]
#[ignore = "make trial NAME=rolling-restarts"]
async fn sentinel() {
    let group = hooks::group(3).await;
    measure("Sentinel group", &group.urls(), replace_pods(&group)).await;
}
